"""Base views for the API: token authentication, permissions and transactions."""

import uuid
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, ClassVar

from django import forms
from django.db import IntegrityError
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseBase
from django.utils.decorators import method_decorator
from django.utils.translation import gettext as _
from django.views import View
from django.views.decorators.csrf import csrf_exempt

from distcron_app.forms.actions import ActionForm, action_form, action_form_class
from distcron_app.jobs.task_calls import shown_to
from distcron_app.models import Schedule
from distcron_app.models.schedule_batches import in_transaction
from distcron_app.operations import actions
from distcron_app.operations.tokens import authenticate_token
from distcron_app.queries.json_schema import Schema
from distcron_app.views.access import sessionless
from distcron_app.views.api import idempotency
from distcron_app.views.api.responses import ApiError, error_response, invalid_input
from distcron_app.views.api.schemas import REASON_EXAMPLE, Operation, form_schema, optional
from distcron_app.views.api.validation import (
    form_data,
    read_body,
    unknown_parameters,
    validate,
    wrong_types,
)
from distcron_app.views.cache import clear_caches
from distcron_app.views.routing import query_with

_KEY = "idempotency_key"
_WRITE_METHODS = ("POST", "PUT", "PATCH", "DELETE")


# CSRF does not apply, because sessions are not accepted.
@method_decorator(csrf_exempt, name="dispatch")
class PublicEndpoint(View):
    """A view that reports every error as JSON."""

    @classmethod
    def as_view(cls, **initkwargs: Any) -> Callable[..., HttpResponseBase]:
        return sessionless(super().as_view(**initkwargs))

    @classmethod
    def methods(cls) -> list[str]:
        return [name for name in ("GET", *_WRITE_METHODS) if hasattr(cls, name.lower())]

    def dispatch(self, request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponseBase:
        try:
            with shown_to(request):
                response = self.handle(request, *args, **kwargs)
        except Exception as error:  # noqa: BLE001 - error_response() reports bugs
            response = error_response(request, error)
        response["Cache-Control"] = "no-store"
        response["X-Content-Type-Options"] = "nosniff"
        return response

    def handle(self, request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponseBase:
        """Call the handler of the request's method."""
        return super().dispatch(request, *args, **kwargs)

    def refuse_unknown_query(self, known: Iterable[str] = ()) -> None:
        """Raise ApiError for any other query parameter. Ignoring "?dry_run=1" would be unsafe."""
        if problems := unknown_parameters(self.request.GET, known):
            raise invalid_input(problems)

    def http_method_not_allowed(
        self, request: HttpRequest, *args: Any, **kwargs: Any
    ) -> HttpResponse:
        message = _("Method %s is not allowed.") % request.method
        raise ApiError("method_not_allowed", message, allowed=self.methods())


class Endpoint(PublicEndpoint):
    """A view that requires a token. Each write request is one transaction."""

    permission: ClassVar[str]
    # Maps an HTTP method to the permission that it requires instead of ``permission``.
    method_permissions: ClassVar[Mapping[str, str]] = {}

    # Whether a write request runs in one transaction and honours the Idempotency-Key header. False
    # for a view that commits in steps and has its own protection against repeated requests.
    is_atomic: ClassVar[bool] = True

    # These attributes describe the view in the OpenAPI document. A view with several methods
    # overrides ``describe()`` instead.
    operation_id: ClassVar[str]
    response_schema: ClassVar[Schema]
    # The form that validates the query or the body. If it is set, ``get()`` must call
    # ``valid_filters()``. Otherwise a read accepts only the query parameters in ``request_keys``.
    form: ClassVar[type[forms.Form] | None] = None
    # JSON Schemas of request parameters, which add to or replace those derived from ``form``.
    request_keys: ClassVar[Mapping[str, Schema]] = {}

    body: dict[str, Any]
    # Whether a request with this idempotency key has already succeeded.
    is_replay = False

    @classmethod
    def permission_for(cls, method: str) -> str:
        return f"distcron.{cls.method_permissions.get(method, cls.permission)}"

    @classmethod
    def describe(cls) -> list[Operation]:
        """Return the view's OpenAPI operations, with help texts in the active language."""
        query = optional(form_schema(cls.form or forms.Form), **cls.request_keys)
        return [Operation("GET", cls.operation_id, cls.response_schema, query)]

    def handle(self, request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponseBase:
        self._authenticate()
        self.require(self.permission_for(request.method or ""))
        if request.method in ("GET", "HEAD") and "GET" in self.methods() and self.form is None:
            self.refuse_unknown_query(self.request_keys)
        if request.method not in _WRITE_METHODS or request.method not in self.methods():
            return super().handle(request, *args, **kwargs)
        body, call_handler = self._write_parameters(), super().handle

        def write() -> HttpResponseBase:
            # Copy the body, because handlers remove keys from it and write() is called again after
            # a deadlock.
            self.body = dict(body)
            self.is_replay = self.is_atomic and idempotency.register(request, body)
            return call_handler(request, *args, **kwargs)

        response = in_transaction(write) if self.is_atomic else write()
        clear_caches()
        if self.is_replay:
            response["Idempotent-Replayed"] = "true"
        return response

    def has_perm(self, permission: str) -> bool:
        return self.request.user.has_perm(permission)

    def require(self, permission: str) -> None:
        """Raise MissingPermission unless the token's user has the permission."""
        if not self.has_perm(permission):
            raise actions.MissingPermission(self.request.user.get_username(), permission)

    def valid_filters(self, form_class: type[forms.Form]) -> Any:
        """Validate the query string and return the form, or raise ApiError."""
        form = form_class(self.request.GET)
        validate(form, self.request.GET, unknown_parameters(self.request.GET, form.fields))
        return form

    def url_with(self, **changed: int) -> str:
        """Return the request's absolute URL with some query parameters replaced."""
        query = query_with(self.request.GET, **changed)
        return self.request.build_absolute_uri(f"{self.request.path}?{query}")

    def valid_options(
        self, make_form: Callable[..., ActionForm], schedules: Sequence[Schedule]
    ) -> dict[str, Any]:
        """Validate the body and return the keyword arguments for an action's ``perform()``."""
        body, key = self.body, idempotency.request_key(self.request) or uuid.uuid4().hex
        form = make_form(form_data(body) | {_KEY: key}, schedules=schedules, user=self.request.user)
        names = [name for name in form.fields if name != _KEY]
        validate(form, body, unknown_parameters(body, names) + wrong_types(body, form))
        return form.options("api")

    def perform(
        self, action: actions.Action[..., Any], target: Any, schedules: Sequence[Schedule] = ()
    ) -> Any:
        """Perform an action on ``target`` with the options in the body."""
        # Check permissions before validating, because validation errors would reveal the parameters
        # of a restricted job.
        action.check(self.request.user, target)
        options = self.valid_options(partial(action_form, action), schedules)
        try:
            return action.perform(target, **options)
        except IntegrityError:
            if not self.is_replay:
                raise
            # This request repeats one that succeeded, and would normally return the run that the
            # first one queued. That run has been pruned, so the action was performed again, and its
            # audit entry violated the unique constraint on the idempotency key.
            raise Http404(
                _("This request has already succeeded, and its run was pruned.")
            ) from None

    def _authenticate(self) -> None:
        scheme, _space, text = self.request.META.get("HTTP_AUTHORIZATION", "").partition(" ")
        if scheme.lower() != "bearer" or not text.strip():
            raise ApiError("missing_token", _("Send a token: “Authorization: Bearer dct_…”."))
        token = authenticate_token(text.strip())
        if token is None:
            raise ApiError(
                "invalid_token", _("The token is unknown, revoked or expired. Create a new one.")
            )
        self.request.user = token.user

    def _write_parameters(self) -> dict[str, Any]:
        if self.request.method == "DELETE":
            # Accept query parameters too, because many clients and proxies send no body with
            # DELETE. The action's form refuses unknown ones.
            return self.request.GET.dict() | read_body(self.request)
        self.refuse_unknown_query()
        return read_body(self.request)


class ActionEndpoint(Endpoint):
    """An endpoint that requires the permission of its action."""

    action: ClassVar[actions.Action[..., Any]]
    example: ClassVar[Mapping[str, Any]] = REASON_EXAMPLE

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        if hasattr(cls, "action"):
            cls.permission = cls.action.permission.removeprefix("distcron.")

    @classmethod
    def describe(cls) -> list[Operation]:
        body = cls.body_schema()
        return [Operation("POST", cls.operation_id, cls.response_schema, body, cls.example)]

    @classmethod
    def body_schema(cls) -> Schema:
        required = ["reason"] if cls.action.requires_reason else []
        form = cls.form or action_form_class(cls.action)
        return optional(form_schema(form, *required), **cls.request_keys)
