"""Compose alert texts in LANGUAGE_CODE, with times in each schedule's time zone."""

import dataclasses
import uuid
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from typing import Any
from urllib.parse import urlencode

from django.conf import settings
from django.urls import NoReverseMatch
from django.utils import dateformat
from django.utils.crypto import salted_hmac
from django.utils.text import capfirst
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext, ngettext_lazy

from distcron_app.conf import Config
from distcron_app.conf.routes import page_url
from distcron_app.jobs.workloads import workload_of
from distcron_app.models import Incident, Node, Notification, Run
from distcron_app.models.job_targets import without_prefix
from distcron_app.models.zones import zone_or_default
from distcron_app.notifications.chat import ChatLine, as_slack, digest
from distcron_app.queries.history.shutdowns import translate_error
from distcron_app.queries.run_explanations.output import escape_control_characters
from distcron_app.text.language import in_own_language

Event = Notification.Event
Problem = Incident.Problem

_MAX_EVENTS = 50  # The maximum number of events in a message. Further events are only counted.
_MAX_SUBJECT_EVENTS = 3
# The number of schedules that are named as examples. An outage with more schedules is summarized.
_MAX_EXAMPLES = 3
_MAX_NAME_LENGTH = 150  # also limits the combined headlines in a subject
_MAX_CHAT_EXAMPLE_LENGTH = 60  # Short enough that any one line fits into a Discord message.
_CHAT_LIMIT = 16_000  # characters of one Mattermost post; Slack accepts more

_HEADLINES: dict[str, Any] = {
    Problem.INVALID: gettext_lazy("%(name)s is invalid and does not run"),
    Problem.OVERDUE: gettext_lazy("%(name)s is overdue"),
    Problem.BLOCKED: gettext_lazy("%(name)s is blocked"),
    Event.FAILED: gettext_lazy("%(name)s failed"),
    Event.LOST: gettext_lazy("%(name)s: run lost"),
    Event.LATE: gettext_lazy("%(name)s was skipped or ran late"),
    Event.PAUSED: gettext_lazy("%(name)s was paused after repeated failures"),
    Event.RECOVERED: gettext_lazy("%(name)s recovered"),
}
_STILL_FAILING = gettext_lazy("%(name)s is still failing")
_NO_SLOT = gettext_lazy("Runs of %(name)s take every slot")
# The headline of a task's alert, by its event and by whether an earlier alert is still open.
_CALLS: dict[tuple[str, bool], Any] = {
    (Event.FAILED, False): ngettext_lazy("%d call failed", "%d calls failed"),
    (Event.FAILED, True): ngettext_lazy("%d more call failed", "%d more calls failed"),
    (Event.LOST, False): ngettext_lazy("%d call was lost", "%d calls were lost"),
    (Event.LOST, True): ngettext_lazy("%d more call was lost", "%d more calls were lost"),
}
# The headline for a resolved incident. The key is the schedule's state if a pause or deletion ended
# the incident, and otherwise the incident's problem.
_RESOLUTIONS: dict[str, Any] = {
    "paused": gettext_lazy("%(name)s was paused; its alert is closed"),
    "deleted": gettext_lazy("%(name)s was deleted; its alert is closed"),
    Problem.INVALID: gettext_lazy("%(name)s is valid again"),
    Problem.OVERDUE: gettext_lazy("%(name)s is no longer overdue"),
    Problem.BLOCKED: gettext_lazy("%(name)s is no longer blocked"),
}
_GONE = ("paused", "deleted")
# The parts of a summary's subject by event, and the headline of an outage by ``topic``.
_COUNTS: dict[str, Any] = {
    Event.FAILED: ngettext_lazy("%d schedule failed", "%d schedules failed"),
    Event.LOST: ngettext_lazy("%d schedule lost a run", "%d schedules lost a run"),
    Problem.INVALID: ngettext_lazy("%d schedule is invalid", "%d schedules are invalid"),
    Problem.OVERDUE: ngettext_lazy("%d schedule is overdue", "%d schedules are overdue"),
    Problem.BLOCKED: ngettext_lazy("%d schedule is blocked", "%d schedules are blocked"),
    Event.LATE: ngettext_lazy(
        "%d schedule was skipped or ran late", "%d schedules were skipped or ran late"
    ),
    Event.PAUSED: ngettext_lazy(
        "%d schedule was paused after repeated failures",
        "%d schedules were paused after repeated failures",
    ),
    Event.RECOVERED: ngettext_lazy("%d schedule recovered", "%d schedules recovered"),
    "reminder": ngettext_lazy("%d schedule is still failing", "%d schedules are still failing"),
    "closed": ngettext_lazy(
        "%d schedule was paused or deleted; its alert is closed",
        "%d schedules were paused or deleted; their alerts are closed",
    ),
}
_TASK_COUNTS: dict[str, Any] = {
    Event.FAILED: _CALLS[Event.FAILED, False],
    Event.LOST: _CALLS[Event.LOST, False],
    Problem.INVALID: ngettext_lazy("%d task is invalid", "%d tasks are invalid"),
    Problem.BLOCKED: ngettext_lazy("%d task is blocked", "%d tasks are blocked"),
}


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Message:
    """A batch of events, rendered for every channel format.

    ``id`` is stable across retries. ``chat`` is escaped for Slack and Mattermost.
    """

    id: str
    subject: str
    text: str
    chat: str
    events: Sequence[dict[str, Any]]
    # One line for each event or summarized outage, for services with their own markup.
    lines: Sequence[ChatLine] = ()
    # Where to find the events that do not fit into a message.
    more_url: str = ""
    source: str = "distcron"


def compose(rows: Sequence[Notification], config: Config, *, summarize: bool = False) -> Message:
    """Return one message for these notifications, which must be ordered oldest first.

    With ``summarize``, an outage of many schedules has a count and examples in the texts, and only
    its first event in ``events``.
    """
    with in_own_language(settings.LANGUAGE_CODE):
        events = [_EventFormatter(row, config) for row in rows]
        entries = _summarize(events, config) if summarize else events
        shown = entries[:_MAX_EVENTS]
        omitted = len(entries) - len(shown)
        more = ngettext("And %d more.", "And %d more.", omitted) % omitted if omitted else ""
        link = _link(config, "notifications" if any(row.problem for row in rows) else "failures")
        lines = [each.line() for each in entries]
        footer = [" ".join(filter(None, (more, link)))] if omitted else []
        return Message(
            id=_message_id(rows, config),
            subject=_subject(entries, events, config),
            text="\n\n".join(
                [*(each.text() for each in shown), *footer, *_reminder_note(events, config)]
            ),
            chat="\n".join(digest(lines, as_slack, limit=_CHAT_LIMIT, more_url=link)),
            lines=lines,
            more_url=link,
            source=_source(config),
            events=[each.as_json() for each in entries],
        )


def compose_test_message(recipient: str, config: Config) -> Message:
    """Return a message for checking that a recipient is reachable."""
    with in_own_language(settings.LANGUAGE_CODE):
        template = _("This is a test. Alerts for “%s” will be delivered here.")
        text, link = template % recipient, _link(config, "overview")
        line = ChatLine(template=template % "%(name)s", name=recipient, url=link)
        return Message(
            id=uuid.uuid4().hex,
            subject=_with_prefix(_("Test alert"), config),
            text="\n\n".join(filter(None, (text, link))) + "\n",
            chat=as_slack(line),
            lines=[line],
            source=_source(config),
            events=[{"event": "test"}],
        )


def compose_node_message(message_id: str, event: dict[str, Any], config: Config) -> Message:
    """Return the message for an event of a node: a failure, a recovery or a growing worker."""
    with in_own_language(settings.LANGUAGE_CODE):
        template, details = _("Node %(name)s recovered"), []
        if "error" in event:
            template = _("Node %(name)s cannot start")
            error = "\n".join(map(escape_control_characters, event["error"].splitlines()))
            advice = _("It runs no jobs, and is restarted until it works. Check its log.")
            if event["event"] == "restart_failed":
                template = _("Node %(name)s was not restarted")
                advice = _("The old node keeps running. Fix the cause, and restart it again.")
            if event["event"] == "worker_failed":
                template = _("A worker of node %(name)s does not work")
                advice = _("If it hangs, cancel its runs, and then force them to stop.")
            if event["event"] == "origin_failed":
                template = _("Node %(name)s holds the work in a copied database")
                error = capfirst(error)
                advice = _(
                    "If it is a copy, only new work runs. To end this alert, list the original "
                    "environment in DEFAULT_ENVIRONMENTS."
                )
            details = [error, advice, _reminder_text(config)]
            if event["event"] == "worker_growing":
                template = _("A worker of node %(name)s keeps growing")
                details = [error, _("Its jobs still run, but the host may run out of memory.")]
        name = _one_line(event["node"])[:_MAX_NAME_LENGTH]
        line = ChatLine(template=template, name=name, cause=_one_line(event.get("error", "")))
        return Message(
            id=message_id,
            subject=_with_prefix(template % {"name": name}, config),
            text="\n\n".join([template % {"name": name}, *details]) + "\n",
            chat=as_slack(line),
            lines=[line],
            source=_source(config),
            events=[event],
        )


class _EventFormatter:
    """Renders one notification as text, as a chat line or as JSON."""

    def __init__(self, row: Notification, config: Config) -> None:
        self.event = str(row.kind)
        self.row = row
        self._data: dict[str, Any] = row.facts
        self._run: int | None = row.facts.get("run")
        self.workload = workload_of(row.facts.get("job", ""))
        page = ("run", self._run) if self._run else ("schedule", row.schedule_id)
        # An unsynced schedule has a negative id and no page, so link to the overview.
        has_page = self._run or (row.schedule_id or 0) >= 0
        self._url = _link(config, *page) if has_page else _link(config, "overview")
        # The number of a task's calls that the event counts, or 0 for any other event.
        self.call_count: int = row.facts["count"] if "runs" in row.facts else 0
        if self.call_count > 1 and self._url:
            query = {"schedule_id": row.schedule_id, "state": row.event, "failure": row.cause}
            self._url = f"{_link(config, 'runs')}?{urlencode(query)}"

    @property
    def headline(self) -> str:
        return self._template % {"name": self._subject}

    @property
    def _subject(self) -> str:
        return _one_line(self._data.get("slots_taken_by", ""))[:_MAX_NAME_LENGTH] or self.name

    @property
    def name(self) -> str:
        return _one_line(self._data["name"] or self._data["key"])[:_MAX_NAME_LENGTH]

    @property
    def topic(self) -> str:
        """The kind of event, for grouping it with similar ones.

        It is "reminder" for a repeated failure, "closed" for an alert that ends without a recovery,
        and otherwise the event's name.
        """
        if self.event == Event.FAILED and self._data["since"]:
            return "reminder"
        return "closed" if self._data.get("schedule_state") in _GONE else self.event

    @property
    def _template(self) -> str:
        if self.row.problem and self.event == Event.RECOVERED:
            by_problem = _RESOLUTIONS[self.row.problem]
            return str(_RESOLUTIONS.get(self._data["schedule_state"], by_problem))
        if "slots_taken_by" in self._data:
            return str(_NO_SLOT)
        if self.call_count:
            return f"%(name)s: {_CALLS[self.event, bool(self._data['since'])] % self.call_count}"
        return str(_STILL_FAILING if self.topic == "reminder" else _HEADLINES[self.event])

    @property
    def cause(self) -> str:
        """The error on one line, or else the label of the reason."""
        if self.event == Event.RECOVERED:
            return ""
        reason = self._data.get("reason", "")
        label = str(Run.Reason(reason).label) if reason in Run.Reason.values else ""
        return _one_line(translate_error(self._data.get("error") or label))

    def text(self) -> str:
        lines = [f"{label}: {value}" for label, value in self._details() if value]
        return "\n".join(filter(None, (self.headline, self.cause, *lines)))

    def line(self) -> ChatLine:
        cause = " ".join(filter(None, (self.cause, _one_line(self._data.get("command", "")))))
        return ChatLine(template=self._template, name=self._subject, cause=cause, url=self._url)

    def as_json(self) -> dict[str, Any]:
        return {
            "event": self.event,
            "at": self.row.at.astimezone(UTC).isoformat(),
            "url": self._url or None,
            **self._data,
        }

    def _details(self) -> Iterator[tuple[str, str]]:
        data = self._data
        if "slots_taken_by" in data:
            yield _("Waiting"), self.name
        yield str(self.workload.time_label), self._local_time(data.get("scheduled_at"))
        # Say "First alert" and not "First failure". With ``alert_after``, several runs fail before
        # the first alert.
        since = _("Detected") if self.row.problem else _("First alert")
        yield since, self._local_time(data["since"])
        if data.get("attempt", 0) > 1:
            yield _("Attempts"), str(data["attempt"])
        yield _("Node"), Node.label_of(data.get("node", ""), data.get("node_id", ""))
        yield _("Owner"), data["owner"]
        yield _("Resumes"), self._local_time(data.get("until"))
        yield _("Runbook"), data["runbook"]
        yield _("Details"), self._url
        yield _("Command"), self._command()

    def _command(self) -> str:
        if command := self._data.get("command"):
            return _one_line(command)
        if self._data.get("reason") == "unsynced":
            # Suggest no command for an unsynced schedule. The error text already has the one to
            # run, and "schedulerctl show" may not find the schedule.
            return ""
        handle = self._data["name" if self.workload.has_calls else "key"]
        if self.event in Problem.values:
            return f"python manage.py schedulerctl show {self._run or handle}"
        if self.event == Event.PAUSED:
            return f"python manage.py schedulerctl resume {handle}"
        if self.event in (Event.LATE, Event.LOST) or self._data.get("state") == Run.State.SKIPPED:
            # Suggest "show", which explains the reason, because the run may have no output to tail.
            return f"python manage.py schedulerctl show {self._run}"
        if self.event == Event.RECOVERED:
            return ""
        return f"python manage.py schedulerctl tail {self._run}"

    def _local_time(self, text: str | None) -> str:
        if not text:
            return ""
        local = datetime.fromisoformat(text).astimezone(zone_or_default(self._data["timezone"]))
        return f"{dateformat.format(local, 'D d M Y H:i')} {local.tzname()}"


class _OutageFormatter:
    """Renders the similar events of many schedules as a count with examples."""

    def __init__(self, events: Sequence[_EventFormatter], config: Config) -> None:
        self._events = events
        self._first = first = events[0]
        names = {each.row.schedule_id: each.name for each in events}
        self._examples = list(names.values())[:_MAX_EXAMPLES]
        self._others = len(names) - len(self._examples)
        self._job = _one_line(without_prefix(first.row.job_label))[:_MAX_NAME_LENGTH]
        self._template = f"%(name)s: {_COUNTS[first.topic] % len(names)}"
        # Link to the failures page only for failed or lost runs. A missed run alerts as failed, but
        # is not on that page.
        self._is_failure = first.row.facts.get("state") in Run.BROKEN_STATES and (
            first.event in Notification.FAILURE_EVENTS
        )
        self._url = _link(config, "failures" if self._is_failure else "notifications")

    @property
    def headline(self) -> str:
        return self._template % {"name": self._job}

    def text(self) -> str:
        names = ngettext(
            "%(names)s and %(count)d more", "%(names)s and %(count)d more", self._others
        )
        details = (
            (_("Schedules"), names % {"names": ", ".join(self._examples), "count": self._others}),
            (_("Owner"), self._shared("owner")),
            (_("Runbook"), self._shared("runbook")),
            (_("Details"), self._url),
            (
                _("Command"),
                "python manage.py schedulerctl failures --by-job" if self._is_failure else "",
            ),
        )
        lines = [f"{label}: {value}" for label, value in details if value]
        return "\n".join(filter(None, (self.headline, self._first.cause, *lines)))

    def line(self) -> ChatLine:
        return dataclasses.replace(
            self._first.line(),
            template=self._template,
            name=self._job,
            examples=[name[:_MAX_CHAT_EXAMPLE_LENGTH] for name in self._examples],
            url=self._url,
        )

    def as_json(self) -> dict[str, Any]:
        return self._first.as_json()

    def _shared(self, fact: str) -> str:
        values = {each.row.facts[fact] for each in self._events}
        return values.pop() if len(values) == 1 else ""


type _Entry = _EventFormatter | _OutageFormatter


def _summarize(events: Sequence[_EventFormatter], config: Config) -> Sequence[_Entry]:
    """Replace the events of each large outage with one entry, in the place of its last event."""
    outages = defaultdict[tuple[str, str, str], list[_EventFormatter]](list)
    for each in events:
        outages[each.topic, each.row.job_label, each.row.cause].append(each)
    entries: dict[_EventFormatter, _Entry] = {}
    for (_topic, job, cause), alike in outages.items():
        is_large = len({each.row.schedule_id for each in alike}) > _MAX_EXAMPLES
        # Do not summarize dropped times, because each event has its own times and command.
        if job and is_large and cause != Run.NEEDS_BACKFILL:
            entries[alike[-1]] = _OutageFormatter(alike, config)
        else:
            entries |= {each: each for each in alike}
    return [entries[each] for each in events if each in entries]


def _one_line(text: str) -> str:
    return " ".join(escape_control_characters(text).split())


def _subject(entries: Sequence[_Entry], events: Sequence[_EventFormatter], config: Config) -> str:
    """Return the headlines if they fit, otherwise counts by event type."""
    headlines = "; ".join(each.headline for each in entries[:_MAX_SUBJECT_EVENTS])
    if len(entries) == 1 or (
        len(entries) <= _MAX_SUBJECT_EVENTS and len(headlines) <= _MAX_NAME_LENGTH
    ):
        return _with_prefix(headlines, config)
    tasks, counts = Counter[str](), Counter[str]()
    for each in events:
        counts_calls = each.workload.has_calls and each.event in _TASK_COUNTS
        (tasks if counts_calls else counts)[each.event] += each.call_count or 1
    parts = [str(_COUNTS[event] % counts[event]) for event in _COUNTS if counts[event]]
    parts += [str(_TASK_COUNTS[event] % tasks[event]) for event in _TASK_COUNTS if tasks[event]]
    return _with_prefix(", ".join(parts), config)


def _with_prefix(text: str, config: Config) -> str:
    return f"[{_source(config)}] {text}"


def _source(config: Config) -> str:
    return " ".join(config.environment.split()) or "distcron"


def _reminder_note(events: Sequence[_EventFormatter], config: Config) -> Iterator[str]:
    """Yield a note about reminders if any event opens an alert."""
    opening = (*Notification.FAILURE_EVENTS, *Problem)
    if any(each.event in opening and not each.call_count for each in events):
        yield _reminder_text(config)
    if any(each.call_count for each in events):
        yield _("If more calls fail, later messages count them, at growing intervals.")


def _reminder_text(config: Config) -> str:
    hours = config.notify_remind_hours
    message = ngettext(
        "If the problem continues, reminders are sent at most every %d hour.",
        "If the problem continues, reminders are sent at most every %d hours.",
        hours,
    )
    return message % hours


def _link(config: Config, page: str, *args: Any) -> str:
    """Return a dashboard URL, or "" if SITE_URL or the route is missing."""
    if not config.site_url:
        return ""
    try:
        return f"{config.site_url}{page_url(page, *args)}"
    except NoReverseMatch:
        return ""


def _message_id(rows: Sequence[Notification], config: Config) -> str:
    """Return an id that is the same on every retry and differs between installations.

    The events' times are included because primary keys repeat in other databases and after a
    restore, while times to the microsecond do not.
    """
    events = sorted((row.pk, row.recipient, row.at.timestamp()) for row in rows)
    identity = repr((config.namespace, config.environment, config.site_url, events))
    return salted_hmac("distcron.message-id", identity, algorithm="sha256").hexdigest()[:32]
