"""Force the release of a lock."""

from typing import Any

from django.contrib import messages
from django.http import Http404, HttpRequest, HttpResponse
from django.utils.translation import gettext as _

from distcron_app.forms.actions import ActionForm
from distcron_app.operations import actions
from distcron_app.operations.locks import LockRelease, earlier_release
from distcron_app.queries.locks.release import holder_of, release_effects
from distcron_app.queries.locks.report import lock_by_name, matching_locks
from distcron_app.queries.locks.types import HeldLock
from distcron_app.queries.run_explanations.output import escape_control_characters
from distcron_app.views.actions.base import ActionView
from distcron_app.views.actions.flow import Subjects


class ReleaseLock(ActionView[HeldLock]):
    action = actions.RELEASE_LOCK
    section = "locks"
    template = "distcron_app/actions/release_lock.html"
    is_destructive = True

    def post(self, request: HttpRequest, **kwargs: Any) -> HttpResponse:
        # Answer a repeated submission with the result of the first. The lock is gone by then, so
        # looking it up would give a 404.
        key = request.POST.get("idempotency_key", "")
        if earlier := earlier_release(request.GET.get("name", ""), key):
            return self._report(earlier)
        return super().post(request, **kwargs)

    def get_target(self) -> HeldLock:
        name, level = self.request.GET.get("name", ""), self.request.GET.get("level", "")
        label = escape_control_characters(name)
        # Skip the lookup of a name with NUL: no lock has such a name, and databases reject it.
        if name and "\x00" not in name:
            report = lock_by_name(name, self.membership.now)
            for lock in matching_locks(report, name, level):
                return lock
            if report.unknown:
                message = _("The backend of lock “%(name)s” is unavailable: %(cause)s.")
                raise Http404(message % {"name": label, "cause": report.unknown[0].problem})
        raise Http404(_("Lock “%s” is not held.") % label)

    def subjects(self) -> Subjects:
        return {"holder": holder_of(self.target)}

    def form_kwargs(self) -> dict[str, Any]:
        return {"names": self.target.names}

    def confirmation_context(self) -> dict[str, Any]:
        lock = self.target
        return {"lock": lock, "subject": lock.label, "effects": list(release_effects(lock))}

    def perform(self, form: ActionForm, options: dict[str, Any]) -> HttpResponse:
        lock = self.target
        options |= {"level": lock.level, "run": lock.run}
        return self._report(actions.RELEASE_LOCK.perform(lock.name, **options))

    def _report(self, release: LockRelease) -> HttpResponse:
        text = f"“{escape_control_characters(release.name)}”: {release.in_words()}"
        return self.finish(text, level=messages.WARNING if release.problem else messages.SUCCESS)
