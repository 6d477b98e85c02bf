"""Describe a schedule's retries, with the delays that a node would use."""

from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from distcron_app.lifecycle.policies.retries import RetryPolicy, delay_range, retry_policy
from distcron_app.models import Schedule
from distcron_app.text.formatting import format_duration
from distcron_app.timetable.text.phrases import join_and

_MAX_LISTED_WAITS = 6


def describe_retries(schedule: Schedule) -> str:
    """Describe the retry delays, and each setting that affects retries.

    Return "" if the schedule has no retries.
    """
    if not (waits := describe_waits(schedule)):
        return ""
    policy, sentences = retry_policy(schedule), [waits]
    if policy.jitter != Schedule.Jitter.NONE:
        sentences.append(_("Retry jitter makes the waits random; “no jitter” makes them exact."))
    if max(policy.delays) > policy.longest:
        text = _("The maximum retry delay shortens longer delays to %s.")
        sentences.append(text % _duration(policy.longest))
    if schedule.total_timeout_seconds:
        text = _("Retries end at the total timeout of %s.")
        sentences.append(text % _duration(schedule.total_timeout_seconds))
    if schedule.retry_on or schedule.give_up_on:
        sentences.append(_("Only the errors that the retry rules allow are retried."))
    if schedule.run_timeout_seconds and not policy.on_timeout:
        sentences.append(_("An attempt that times out is not retried."))
    if schedule.kind not in (Schedule.Kind.ONCE, Schedule.Kind.MANUAL):
        sentences.append(_describe_next_run(schedule))
    return " ".join(filter(None, sentences))


def describe_waits(schedule: Schedule) -> str:
    """Return a sentence with the number of retries and their delays, or "" if there are none."""
    try:
        schedule.delays()
    except ValueError:
        return ""
    policy, count = retry_policy(schedule), schedule.max_attempts - 1
    if count < 1:
        return ""
    # There may be thousands of retries, so compute only the first waits and the last. After the
    # listed delays, the waits only stay the same or grow.
    known = min(count, len(policy.delays) + _MAX_LISTED_WAITS)
    waits = [_describe_wait(policy, attempt) for attempt in (*range(1, known), count)]
    if count == 1:
        return _("A failed run is retried once, after %s.") % waits[0]
    if len(set(waits)) == 1:
        listed = _("%s each time") % waits[0]
    elif count > _MAX_LISTED_WAITS:
        listed = ", ".join([*waits[:3], "…", waits[-1]])
    else:
        listed = join_and(waits)
    text = ngettext(
        "A failed run is retried up to %(count)d time, after %(waits)s.",
        "A failed run is retried up to %(count)d times, after %(waits)s.",
        count,
    )
    return text % {"count": count, "waits": listed}


def _describe_wait(policy: RetryPolicy, attempt: int) -> str:
    low, high = delay_range(policy, attempt)
    if low == high:
        return _duration(high)
    return _("%(shortest)s to %(longest)s") % {
        "shortest": _duration(low) if low else "0",
        "longest": _duration(high),
    }


def _describe_next_run(schedule: Schedule) -> str:
    if schedule.retry_stops_at_next:
        return _("Retries end when the next run is due.")
    if schedule.active_limit == 1 and schedule.overlap == Schedule.Overlap.SKIP:
        return _("Runs that become due meanwhile are skipped (overlap policy).")
    return ""


def _duration(seconds: float) -> str:
    is_whole = seconds < 60 and seconds == int(seconds)
    return _("%s s") % int(seconds) if is_whole else format_duration(seconds)
