"""Job middleware: the callables of ``DISTCRON["JOB_MIDDLEWARE"]`` around each attempt.

As in Django, an exception becomes a result before the next outer middleware sees it. This keeps
middleware out of a job's traceback and fingerprint.

The first result of an attempt is final. Middleware runs outside a transactional job's transaction,
so a success may already be committed when it regains control.
"""

import contextlib
import copy
import dataclasses
import functools
import inspect
import logging
import sys
import threading
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Any, Literal

from django.core.exceptions import ImproperlyConfigured, MiddlewareNotUsed
from django.core.signals import setting_changed
from django.utils.deprecation import MiddlewareMixin
from django.utils.module_loading import import_string
from django.utils.translation import gettext as _

from distcron_app.conf import get_config
from distcron_app.jobs import registry
from distcron_app.jobs.context import JobContext
from distcron_app.jobs.sending.sent_tasks import SentTask
from distcron_app.jobs.signature import call_signature
from distcron_app.jobs.task_calls import CALL

logger = logging.getLogger("distcron.runner")


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class AttemptResult:
    """The result of an attempt. Secrets are masked in everything but ``exception``."""

    state: Literal["succeeded", "failed", "cancelled"]
    reason: str = ""
    value: Any = None
    error: str = ""
    traceback: str = ""
    exception: BaseException | None = dataclasses.field(default=None, repr=False)


class JobAttempt:
    """The attempt that passes through the middleware.

    Attributes:
        context: The job's context.
        arguments: A read-only copy of the run's JSON arguments, not yet validated or masked.
        mask: A function that masks the run's secrets in a text.
    """

    def __init__(
        self,
        context: JobContext,
        arguments: Mapping[str, Any],
        mask: Callable[[str], str],
        *,
        run: Callable[[], AttemptResult],
        fail: Callable[[BaseException], AttemptResult],
    ) -> None:
        self.context = context
        # Leave out a task's exact call, because middleware cannot mask it by name.
        named = {name: value for name, value in arguments.items() if name != CALL}
        self.arguments: Mapping[str, Any] = MappingProxyType(copy.deepcopy(named))
        self.mask = mask
        self._run = run
        self._fail = fail
        self._result: AttemptResult | None = None

    @property
    def masked_arguments(self) -> dict[str, Any]:
        """The arguments as the dashboard shows them."""
        return registry.masked_arguments(self.arguments, self.context.job)


type GetResult = Callable[[JobAttempt], AttemptResult]

SENTRY = "distcron_app.contrib.sentry.SentryMiddleware"

_chains: dict[tuple[str, ...], GetResult] = {}
_build_lock = threading.Lock()


def middleware_paths(find_secrets: Callable[[], list[str]]) -> tuple[str, ...]:
    """Return the middleware for an attempt, with Sentry's if that has secrets to mask."""
    config = get_config()
    paths = config.job_middleware
    sdk: Any = sys.modules.get("sentry_sdk")
    # A project with monitors has listed that middleware or a subclass, and must not check in twice.
    if SENTRY in paths or config.sentry_monitors or not hasattr(sdk, "get_client"):
        return paths
    return (SENTRY, *paths) if sdk.get_client().is_active() and find_secrets() else paths


def run_middleware(paths: tuple[str, ...], attempt: JobAttempt) -> None:
    """Pass the attempt through the middleware. If that cannot be loaded, the attempt fails."""
    _call_layer("JOB_MIDDLEWARE", lambda attempt: _chain(paths)(attempt), attempt)


def import_factory(path: str) -> Callable[[GetResult], GetResult]:
    """Import a middleware factory. Raise ImproperlyConfigured if it is something else."""
    factory: Callable[[GetResult], GetResult] = import_string(path)
    try:
        call_signature(factory).bind(_run_job)
    except TypeError, ValueError:
        message = _("%s must be a function or class that takes one argument, get_result.")
        raise ImproperlyConfigured(message % path) from None
    if MiddlewareMixin in getattr(factory, "__mro__", ()):
        raise ImproperlyConfigured(_("%s is HTTP middleware. Move it to MIDDLEWARE.") % path)
    _require_sync(path, factory)
    return factory


def task_observers() -> list[Any]:
    """Return the middleware classes that define ``task_finished(run, report)``.

    Nodes call that hook when a task that a job has sent ends. This happens after the attempt has
    left the middleware, and perhaps on another node.
    """
    observers = []
    for path in get_config().job_middleware:
        # Skip a path that cannot be imported. It already fails every attempt, and a system check
        # reports it.
        with contextlib.suppress(ImportError):
            if hasattr(factory := import_string(path), "task_finished"):
                observers.append(factory)
    return observers


def awaits_task(middleware: object, attempt: JobAttempt, result: AttemptResult) -> bool:
    """Return whether ``middleware`` will get the run's outcome later, in ``task_finished()``.

    That is so if it defines that hook, and a non-transactional attempt has sent a tracked task to a
    task queue.
    """
    sent = SentTask.from_result(result.value)
    is_open = result.state == "succeeded" and not attempt.context.is_transactional
    return is_open and sent is not None and sent.tracked and type(middleware) in task_observers()


def _require_sync(path: str, function: Any) -> None:
    if not callable(function) or any(
        map(inspect.iscoroutinefunction, (function, function.__call__))
    ):
        message = _("%s must return a synchronous function, even for async jobs.")
        raise ImproperlyConfigured(message % path)


def _chain(paths: tuple[str, ...]) -> GetResult:
    with _build_lock:
        if paths not in _chains:
            _chains[paths] = _build_chain(paths)
        return _chains[paths]


def _build_chain(paths: tuple[str, ...]) -> GetResult:
    get_result: GetResult = functools.partial(_call_layer, "job", _run_job)
    for path in reversed(paths):
        try:
            middleware = import_factory(path)(get_result)
        except MiddlewareNotUsed:
            continue
        _require_sync(path, middleware)
        get_result = functools.partial(_call_layer, path, middleware)
    return get_result


def _run_job(attempt: JobAttempt) -> AttemptResult:
    # Do not start the job if the run has timed out or lost its lock while a middleware was waiting.
    # In that case, check() raises RunStopped.
    attempt.context.check()
    attempt._result = attempt._run()
    return attempt._result


def _call_layer(path: str, middleware: GetResult, attempt: JobAttempt) -> AttemptResult:
    if attempt._result is not None:
        raise RuntimeError(_("get_result() can be called only once per attempt."))
    try:
        middleware(attempt)
        if attempt._result is None:
            raise ImproperlyConfigured(_("%s returned without calling get_result().") % path)
    except BaseException as error:
        if attempt._result is None:
            attempt._result = attempt._fail(error)
        elif error is not attempt._result.exception:
            logger.exception("middleware_failed run=%s path=%s", attempt.context.run_id, path)
    return attempt._result


def _on_setting_changed(**_kwargs: object) -> None:
    _chains.clear()


setting_changed.connect(_on_setting_changed)
