"""The confirmation flow of the dashboard and the admin: GET shows an action, and POST performs it.

Each of the two supplies its own layout, and its own answer to a refusal or an error.
"""

import functools
import hashlib
import uuid
from collections.abc import Iterable, Sequence
from typing import Any, ClassVar

from django.contrib import messages
from django.core import signing
from django.db.models import Max, Model, Sum
from django.http import HttpRequest, HttpResponse, QueryDict
from django.shortcuts import redirect
from django.views import View

from distcron_app.database.bulk import inline_ids
from distcron_app.errors import DistcronError
from distcron_app.forms.actions import ActionForm, action_form
from distcron_app.lifecycle import audit
from distcron_app.models import Schedule
from distcron_app.operations import actions
from distcron_app.operations.actor import InvalidInput
from distcron_app.operations.batches import Batch
from distcron_app.operations.selections import select_schedules
from distcron_app.views.actions.results import Message, summarize, warn_about_options
from distcron_app.views.page import add_message

# What a page names, each with the state that the page shows for it.
type Subjects = dict[str, str]

_SALT = "distcron.shown"
_STATE_FIELDS = ("state", "state_at", "version", "attempt", "at", "until")


class Confirmation[Target](View):
    """Show an action's form, and perform the action when the form is posted."""

    action: ClassVar[actions.Action[..., Any]]
    via: ClassVar[audit.Via]
    template: ClassVar[str]

    def get(self, request: HttpRequest, **kwargs: Any) -> HttpResponse:
        return self.refuse() or self.render_form(self.get_form(None))

    def post(self, request: HttpRequest, **kwargs: Any) -> HttpResponse:
        """Perform the action, or show the form again with the error."""
        if refusal := self.refuse():
            return refusal
        warn_about_options(request)
        form = self.get_form(request.POST)
        if self.is_outdated():
            return self.ask_again(form)
        if not form.is_valid() or "change" in request.POST:  # "Change" goes back from a preview.
            status = 200 if form.is_valid() else 400
            return self.render_form(self.renewed_form(), status=status)
        try:
            return self.perform(form, form.options(self.via))
        except (actions.MissingPermission, InvalidInput, DistcronError) as error:
            return self.handle_error(form, error)

    @functools.cached_property
    def target(self) -> Target:
        return self.get_target()

    def subjects(self) -> Subjects:
        """Return what the action would affect now, without what it would leave unchanged."""
        rows = [self.target] if isinstance(self.target, Model) else []
        return states_of(filter(self.action.applies_to, rows))

    def is_outdated(self) -> bool:
        """Return whether the action would affect anything that its page did not show that way.

        It may affect less, so a repeated submission still gets the first one's result. A request
        that continues a batch has no page.
        """
        if "shown" not in self.request.POST:
            return False
        try:
            shown = signing.loads(self.request.POST["shown"], salt=_SALT)
        except signing.BadSignature:
            return True
        return not self.subjects().items() <= shown.items()

    def ask_again(self, form: ActionForm) -> HttpResponse:
        """Show the page with the current state, which the next submission confirms."""
        data = _with_new_key(self.request.POST)
        if "arguments" in form.fields and data.get("shown_arguments") != _arguments_digest(form):
            # The posted arguments began as the schedule's old ones, and would hide the change.
            kept = tuple(name for name in form.fields if name != "arguments")
            for name in [name for name in data if not name.startswith(kept)]:
                del data[name]
            data["arguments"] = form.fields["arguments"].initial
        return self.render_form(self.get_form(data), status=409, is_outdated=True)

    def renewed_form(self) -> ActionForm:
        """Return the posted form as a new confirmation, to show it again or with a preview."""
        return self.get_form(_with_new_key(self.request.POST))

    def carried_fields(self) -> dict[str, str]:
        """Return the hidden fields that carry what the page shows to its POST."""
        return {"shown": signing.dumps(self.subjects(), salt=_SALT, compress=True)}

    def get_form(self, data: QueryDict | None) -> ActionForm:
        return action_form(self.action, data, user=self.request.user, **self.form_kwargs())

    def render_form(self, form: ActionForm, *, status: int = 200, **extra: Any) -> HttpResponse:
        carried = self.carried_fields()
        if "arguments" in form.fields:
            carried["shown_arguments"] = _arguments_digest(form)
        context = {"form": form, "carried": carried, "is_possible": True}
        return self.respond(self.template, context | self.confirmation_context() | extra, status)

    def finish(self, message: str, *, level: int = messages.SUCCESS) -> HttpResponse:
        """Redirect back with a message."""
        add_message(self.request, message, level=level)
        return redirect(self.back_url())

    # --- supplied by each action ---

    def get_target(self) -> Target:
        """Return the object that the request names, or raise Http404."""
        raise NotImplementedError

    def form_kwargs(self) -> dict[str, Any]:
        return {}

    def confirmation_context(self) -> dict[str, Any]:
        """Return the template context. The form is hidden if ``is_possible`` is false."""
        return {}

    def perform(self, form: ActionForm, options: dict[str, Any]) -> HttpResponse:
        """Perform the action with the valid form's options and return the response."""
        return self.finish(self.action.perform(self.target, **options).in_words())

    # --- supplied by the dashboard and by the admin ---

    def refuse(self) -> HttpResponse | None:
        """Return the response for a user who may not act on the target, or else None."""
        raise NotImplementedError

    def handle_error(self, form: ActionForm, error: Exception) -> HttpResponse:
        """Return the response to an error that the action has raised."""
        raise NotImplementedError

    def respond(self, template: str, context: dict[str, Any], status: int) -> HttpResponse:
        raise NotImplementedError

    def back_url(self) -> str:
        """Return the URL to go to after the action, or if the user cancels it."""
        raise NotImplementedError


class BatchConfirmation(Confirmation[Batch]):
    """An action on a selection of runs or schedules, which may take several requests.

    GET counts the selection. Each POST works on it for a few seconds and shows the progress. The
    form posts ids instead of filters, so only the objects that were counted change.
    """

    progress_template: ClassVar[str]

    def select(self) -> Batch:
        """Return the objects that the URL describes."""
        raise NotImplementedError

    def perform_batch(self, options: dict[str, Any]) -> None:
        """Perform the action on as many of the remaining objects as this request allows."""
        raise NotImplementedError

    def next_values(self, form: ActionForm) -> dict[str, Any]:
        """Return the form values to post again in the request that continues the batch."""
        return form.cleaned_data

    def summary(self) -> list[Message]:
        """Return the messages that report the results so far."""
        return summarize(self.action, self.target)

    def done_url(self) -> str:
        """Return the URL to go to when the whole selection is done."""
        return self.back_url()

    def schedule_subjects(self, listed: Sequence[Schedule]) -> Subjects:
        """Return the listed schedules that the action would change, and a sum for the others."""
        subjects = states_of(each for each in listed if self.action.selects(each, self.target))
        if ids := set(self.target.ids).difference(each.pk for each in listed):
            others = Schedule.objects.filter(pk__in=inline_ids(ids))
            subjects["others"] = str(others.aggregate(Sum("version"), Max("state_at")))
        return subjects

    def get_target(self) -> Batch:
        is_post = self.request.method == "POST"
        return Batch.from_form(self.request.POST) if is_post else self.select()

    def ask_again(self, form: ActionForm) -> HttpResponse:
        if self.subjects():
            shown = Schedule.objects.filter(pk__in=inline_ids(self.target.ids))
            self.target.latest = select_schedules(shown).latest
        return super().ask_again(form)

    def carried_fields(self) -> dict[str, str]:
        return super().carried_fields() | (self.target.form_fields() if self.target.ids else {})

    def confirmation_context(self) -> dict[str, Any]:
        return {"batch": self.target}

    def perform(self, form: ActionForm, options: dict[str, Any]) -> HttpResponse:
        self.perform_batch(options)
        if not self.target.ids:
            return self.report()
        carried = self.target.next_form(self.next_values(form))
        context = {"batch": self.target, "results": self.summary(), "next_form": carried}
        return self.respond(self.progress_template, context, 200)

    def report(self) -> HttpResponse:
        """Redirect with the results of all the batch's requests."""
        for level, text in self.summary():
            add_message(self.request, text, level=level)
        return redirect(self.done_url())


def states_of(rows: Iterable[Model]) -> Subjects:
    """Return each row's name with its state, which includes its version, attempt or end."""
    return {
        f"{row._meta.model_name} {row.pk}": " ".join(
            str(getattr(row, name)) for name in _STATE_FIELDS if hasattr(row, name)
        )
        for row in rows
    }


def _with_new_key(posted: QueryDict) -> QueryDict:
    """Return the posted values for a new confirmation.

    Before the user pressed Back, the old idempotency key may have been used. The next submission
    would then get that result instead of being performed.
    """
    data = posted.copy()
    data["idempotency_key"] = uuid.uuid4().hex
    return data


def _arguments_digest(form: ActionForm) -> str:
    return hashlib.sha256(ascii(form.fields["arguments"].initial).encode()).hexdigest()
