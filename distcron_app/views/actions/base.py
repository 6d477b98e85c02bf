"""The base views of the dashboard's confirmation pages."""

from typing import Any, ClassVar

from django.http import HttpRequest, HttpResponse

from distcron_app.conf.routes import page_url
from distcron_app.errors import InvalidBackfill, ScheduleBusy
from distcron_app.forms.actions import ActionForm
from distcron_app.models import Schedule
from distcron_app.operations import actions
from distcron_app.operations.actor import InvalidInput
from distcron_app.operations.batches import Batch
from distcron_app.text.language import in_page_language
from distcron_app.views.actions.flow import BatchConfirmation, Confirmation
from distcron_app.views.lookups import schedule_or_404
from distcron_app.views.page import Page


class ActionView[Target](Confirmation[Target], Page):
    """A confirmation in the dashboard. Its title names the ``subject`` of its context."""

    via = "dashboard"
    is_destructive: ClassVar[bool] = False

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        if hasattr(cls, "action"):
            cls.permission = cls.action.permission.removeprefix("distcron.")

    def missing_permission(self) -> str | None:
        """Return a permission that the user lacks for this target, or None."""
        return self.action.missing_permission(self.request.user, self.target)

    def heading(self) -> str:
        """Return the title of the page, which is also the label of its button."""
        return str(self.action.label)

    def refuse(self) -> HttpResponse | None:
        missing = self.missing_permission()
        return self.permission_denied(missing) if missing else None

    def handle_error(self, form: ActionForm, error: Exception) -> HttpResponse:
        if isinstance(error, actions.MissingPermission):
            return self.permission_denied(error.permission)
        if isinstance(error, InvalidInput | InvalidBackfill) and error.field in form.fields:
            form.reject(error)
            return self.render_form(form, status=400)
        if isinstance(error, ScheduleBusy):
            return self.render_form(form, status=409, busy=error)
        return self.render_form(form, status=409, problem=str(error))

    @in_page_language()
    def render_form(self, form: ActionForm, *, status: int = 200, **extra: Any) -> HttpResponse:
        return super().render_form(form, status=status, **extra)

    @in_page_language()
    def respond(self, template: str, context: dict[str, Any], status: int) -> HttpResponse:
        common = {
            "heading": self.heading(),
            "back": self.back_url(),
            "is_destructive": self.is_destructive,
            "of_runs": self.section != "schedules",
        }
        return self.render_page(template, common | context, status=status)

    def back_url(self) -> str:
        return page_url(self.section)


class BatchView(BatchConfirmation, ActionView[Batch]):
    """A confirmation in the dashboard for a selection of runs or schedules."""

    progress_template = "distcron_app/actions/next_batch.html"

    def filter_errors(self) -> list[tuple[str, str]]:
        """Return the name and problem of each invalid parameter in the URL."""
        return []

    def get(self, request: HttpRequest, **kwargs: Any) -> HttpResponse:
        response = super().get(request, **kwargs)
        if response.status_code == 200 and any(name for name, _text in self.filter_errors()):
            response.status_code = 400
        return response

    def post(self, request: HttpRequest, **kwargs: Any) -> HttpResponse:
        return super().post(request, **kwargs) if self.target.ids else self.get(request, **kwargs)

    def confirmation_context(self) -> dict[str, Any]:
        return super().confirmation_context() | {"filter_errors": self.filter_errors()}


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
