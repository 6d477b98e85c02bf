"""The base view of confirmation pages."""

from __future__ import annotations

import functools
from typing import Any, ClassVar, Generic, TypeVar

from django.contrib import messages
from django.http import HttpRequest, HttpResponse, QueryDict
from django.shortcuts import redirect

from distcron_app.conf.routes import page_url
from distcron_app.errors import DistcronError, InvalidBackfill, ScheduleBusy
from distcron_app.forms.actions import ActionForm, action_form
from distcron_app.language import in_page_language
from distcron_app.models import Schedule
from distcron_app.operations import actions
from distcron_app.operations.actor import InvalidInput
from distcron_app.views.lookups import schedule_or_404
from distcron_app.views.page import Page, add_message

Target = TypeVar("Target")


class ActionView(Page, Generic[Target]):
    """The base view of confirmation pages. GET shows an action's form; POST performs it."""

    action: ClassVar[actions.Action[..., Any]]
    is_destructive: ClassVar[bool] = False

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        if hasattr(cls, "action"):
            cls.permission = cls.action.permission.removeprefix("distcron.")

    def get(self, request: HttpRequest, **kwargs: Any) -> HttpResponse:
        if missing := self.missing_permission():
            return self.permission_denied(missing)
        return self.render_form(self.get_form(None))

    def post(self, request: HttpRequest, **kwargs: Any) -> HttpResponse:
        """Perform the action, or show the form again with the error."""
        if missing := self.missing_permission():
            return self.permission_denied(missing)
        form = self.get_form(request.POST)
        if not form.is_valid():
            return self.render_form(form, status=400)
        try:
            return self.perform(form, form.options("dashboard"))
        except actions.MissingPermission as error:
            return self.permission_denied(error.permission)
        except (InvalidInput, DistcronError) as error:
            return self._render_error(form, error)

    @functools.cached_property
    def target(self) -> Target:
        return self.get_target()

    def get_target(self) -> Target:
        """Return the object that the URL names, or raise Http404."""
        raise NotImplementedError

    def perform(self, form: ActionForm, options: dict[str, Any]) -> HttpResponse:
        """Perform the action with the valid form's options and return the response."""
        raise NotImplementedError

    def missing_permission(self) -> str | None:
        """Return a permission that the user lacks for this target, or None."""
        return self.action.missing_permission(self.request.user, self.target)

    def get_form(self, data: QueryDict | None) -> ActionForm:
        return action_form(self.action, data, user=self.request.user, **self.form_kwargs())

    def form_kwargs(self) -> dict[str, Any]:
        return {}

    def confirmation_context(self) -> dict[str, Any]:
        """Return the template context.

        The base template shows ``subject`` in the title, and hides the form unless ``is_possible``.
        """
        return {}

    def heading(self) -> str:
        """Return the title of the page, which is also the label of its button."""
        return str(self.action.label)

    def back_url(self) -> str:
        """Return the URL to go to after the action, or if the user cancels it."""
        return page_url(self.section)

    @in_page_language()
    def render_form(self, form: ActionForm, *, status: int = 200, **extra: Any) -> HttpResponse:
        context = {
            "form": form,
            "heading": self.heading(),
            "back": self.back_url(),
            "is_destructive": self.is_destructive,
            "is_possible": True,
        }
        return self.render_page(
            self.template, context | self.confirmation_context() | extra, status=status
        )

    def finish(self, message: str, *, level: int = messages.SUCCESS) -> HttpResponse:
        """Redirect back with a message."""
        add_message(self.request, message, level=level)
        return redirect(self.back_url())

    def _render_error(self, form: ActionForm, error: Exception) -> HttpResponse:
        if isinstance(error, InvalidInput | InvalidBackfill) and error.field in form.fields:
            form.reject(error)
            return self.render_form(form, status=400)
        if isinstance(error, ScheduleBusy):
            return self.render_form(form, status=409, busy=error)
        return self.render_form(form, status=409, problem=str(error))


class SingleScheduleActionView(ActionView[Schedule]):
    """An action that the dashboard only offers for one schedule at a time."""

    section = "schedules"

    def get_target(self) -> Schedule:
        return schedule_or_404(self.kwargs["schedule_id"])

    def form_kwargs(self) -> dict[str, Any]:
        return {"schedules": [self.target]}

    def confirmation_context(self) -> dict[str, Any]:
        return {"schedule": self.target, "subject": self.target.name}

    def back_url(self) -> str:
        return self.target.get_absolute_url()
