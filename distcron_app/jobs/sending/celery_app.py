"""Access to the project's Celery app, which is optional."""

import re
import sys
import threading
import weakref
from typing import Any

from django.conf import settings
from django.utils.translation import gettext as _

from distcron_app.conf import get_config
from distcron_app.errors import ConfigurationError
from distcron_app.runtime.private_apis import has_private

# The timeout options of each transport type. Celery sets none of them, so a silent connection would
# block forever.
_TIMEOUT_OPTIONS = {
    "redis": ("socket_timeout", "socket_connect_timeout"),
    "amqp": ("read_timeout", "write_timeout"),
}

_loaded: weakref.WeakSet[Any] = weakref.WeakSet()
# The app that selected_app() chose first. The choice is kept, so that an app that a job or task
# module creates later cannot replace it.
_chosen: weakref.WeakSet[Any] = weakref.WeakSet()
_lock = threading.RLock()


def project_app() -> Any:
    """Return the project's Celery app with its tasks imported, or None if there is none.

    Raise ConfigurationError if ``CELERY_APP`` does not name an app.
    """
    app = selected_app()
    if app is None or is_fallback(app):
        return None
    with _lock:
        if app not in _loaded:
            _import_tasks(app)
            _loaded.add(app)
    return app


def selected_app() -> Any:
    """Return the project's Celery app, the same in every thread, or None if Celery is not imported.

    Celery's ``current_app`` is not used, because it is the newest app in the thread that created
    it, and the oldest in other threads. This imports no tasks, and may return Celery's fallback
    app.
    """
    if path := get_config().celery_app:
        return _named_app(path)
    if sys.modules.get("celery") is None:
        return None
    from celery.app import app_or_default

    if (state := _app_state()) is None:
        return app_or_default()
    # Honor an explicit set_current(), as in Celery's test fixtures. That is the only way in which
    # an app with set_as_current=False becomes current.
    current = state._tls.current_app
    if current is not None and not current.set_as_current and current.main != "default":
        return current
    apps = [app for app in loaded_apps() if app.set_as_current or app is state.default_app]
    if not apps:
        return app_or_default()
    if chosen := [app for app in apps if app in _chosen]:
        return chosen[0]
    app = apps[0] if len(apps) == 1 else min(apps, key=_rank)
    _chosen.add(app)
    return app


def _named_app(path: str) -> Any:
    fix = _("Use the value that you pass to celery -A, such as 'mysite' or 'mysite.celery:app'.")
    try:
        from celery import Celery
        from celery.app.utils import find_app

        app = find_app(path)
    except (ImportError, AttributeError, TypeError, ValueError) as error:
        problem = _("%(path)r cannot be loaded: %(error)s.") % {"path": path, "error": error}
        raise ConfigurationError("CELERY_APP", problem, fix) from error
    if not isinstance(app, Celery):
        raise ConfigurationError("CELERY_APP", _("%r is not a Celery app.") % path, fix)
    return app


def loaded_apps() -> list[Any]:
    """Return the apps that the project has created in this process, in no particular order."""
    state = _app_state()
    apps = [] if state is None else list(state._get_active_apps())
    return [app for app in apps if app.set_as_current or app.main != "default"]


def _app_state() -> Any:
    """Return the private module in which Celery lists its apps, or None if its API has changed."""
    import celery.app

    is_known = (
        has_private(celery, "_state")
        and has_private(celery._state, "_tls", "_get_active_apps", "default_app")
        and has_private(celery._state._tls, "current_app")
    )
    return celery._state if is_known else None


def _rank(app: Any) -> tuple[bool | str, ...]:
    """Return the sort key for choosing among several Celery apps; the lowest wins.

    It prefers an app that Django's settings configure, then one with a broker, then the oldest.
    """
    prefix = f"{app.namespace}_".upper()
    has_settings = app.namespace and any(name.startswith(prefix) for name in dir(settings))
    broker = broker_address(app)
    is_newer = app is not _app_state().default_app
    return not has_settings, not broker, not app.set_as_current, is_newer, app_name(app), broker


def is_fallback(app: Any) -> bool:
    """Return whether this is the default app that Celery creates if the project has none.

    That app would send tasks to localhost.
    """
    return app.main == "default" and not app.conf.broker_url and not get_config().celery_app


def app_name(app: Any) -> str:
    return str(app.main or "__main__")


def broker_address(app: Any) -> str:
    """Return the broker's URLs without credentials or options, or "" if none is configured."""
    urls = app.conf.broker_write_url or app.conf.broker_transport or ""
    urls = re.split(r";(?=\s*[\w+]+://)", urls) if isinstance(urls, str) else urls
    return ";".join(_without_credentials(str(url)) for url in urls)


def _without_credentials(url: str) -> str:
    # kombu's as_uri() is not enough: it keeps the user name and the query, and either can hold a
    # key.
    scheme, separator, rest = url.partition("://") if "://" in url else ("", "", url)
    credentials, _at, location = rest.rpartition("@")
    # If a "?" precedes the last "@", show no location. It is unclear whether the "?" is in a
    # password or the "@" is in an option.
    return scheme + separator + ("" if "?" in credentials else location.partition("?")[0])


def _import_tasks(app: Any) -> None:
    from celery.signals import import_modules

    # Suspend Celery's Django integration during the import. It would run the system checks and call
    # django.setup() again, which replaces the log handlers of a running process.
    fixups = app._fixups if has_private(app, "_fixups") else ()
    receivers = [getattr(fixup, "on_import_modules", None) for fixup in fixups]
    suspended = [each for each in receivers if each and import_modules.disconnect(each, app)]
    try:
        app.loader.import_default_modules()
    finally:
        for receiver in suspended:
            import_modules.connect(receiver, sender=app)
    app.finalize()


def broker_connection(app: Any, timeout_seconds: float, *, confirm: bool) -> Any:
    """Return an unopened connection. Timeouts in the app's settings take precedence.

    A publish raises unless the broker acknowledges it. On RabbitMQ, that requires ``confirm``.
    """
    driver = app.connection_for_write().transport.driver_type
    configured = app.conf.broker_transport_options
    options = {
        name: configured.get(name) or timeout_seconds for name in _TIMEOUT_OPTIONS.get(driver, ())
    }
    if driver == "amqp":
        options["confirm_publish"] = confirm
    if driver == "kafka":
        options["kafka_producer_config"] = _kafka_producer_config(configured, timeout_seconds)
    return app.connection_for_write(transport_options=options)


def _kafka_producer_config(options: Any, timeout_seconds: float) -> dict[str, Any]:
    """Return Kafka producer settings under which a failed delivery raises an error.

    kombu waits until each message is delivered or has timed out, but does not check which.
    """
    from confluent_kafka import KafkaException

    config = {
        **(options.get("kafka_common_config") or {}),
        **(options.get("kafka_producer_config") or {}),
    }
    own_callback = config.get("on_delivery")

    def on_delivery(error: Any, message: Any) -> None:
        if own_callback is not None:
            own_callback(error, message)
        if error is not None:
            raise KafkaException(error)

    # Shorten the delivery timeout, five minutes by default, unless the project has set it under
    # either of its two names.
    if not config.keys() & {"message.timeout.ms", "delivery.timeout.ms"}:
        config["message.timeout.ms"] = round(timeout_seconds * 1000)
    return config | {"on_delivery": on_delivery}
