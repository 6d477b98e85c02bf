"""Load the data that is needed to explain a run, so that all interfaces explain it alike."""

import dataclasses
from collections.abc import Sequence
from datetime import datetime

from django.utils.translation import ngettext

from distcron_app.lifecycle.copies import CONFIRM_ADVICE, HELD_IN_COPY
from distcron_app.models import Attempt, Run
from distcron_app.queries.cluster.nodes import Membership, read_membership
from distcron_app.queries.history.runs import blocking_schedule
from distcron_app.queries.run_explanations.maintenance import maintenance_behind
from distcron_app.queries.run_explanations.states import Explanation, explain_run
from distcron_app.queries.waiting.obstacles import Obstacle, why_not_started


def read_explanation(
    run: Run,
    now: datetime,
    *,
    with_audit: bool,
    members: Membership | None = None,
    attempts: Sequence[Attempt] | None = None,
    at: datetime | None = None,
) -> Explanation:
    """Load what ``explain_run()`` needs, and return its explanation of ``run``.

    Passing ``members`` or ``attempts`` only saves the queries for them. ``at`` is one of the times
    that a skipped run covers. Without ``with_audit``, the text omits the users and reasons that
    only the audit log holds.
    """
    obstacle = None
    if run.state == Run.State.QUEUED:
        members = members or read_membership()
        if attempts is None and run.attempt:
            attempts = list(run.attempts.defer("output", "traceback").order_by("fencing_token"))
        obstacle = why_not_started(run, members, now)
        if obstacle is Obstacle.COPY:
            return Explanation(why=str(HELD_IN_COPY), advice=str(CONFIRM_ADVICE))
    mode = members.maintenance if members else None
    explanation = explain_run(
        run,
        now,
        attempts or (),
        served=members.served if members else None,
        blocking_schedule=blocking_schedule(run),
        maintenance=maintenance_behind(run, mode, with_audit=with_audit, at=at),
        obstacle=obstacle,
    )
    if count := Run.objects.merged_into(run.pk, run.arguments).count():
        served = ngettext(
            "%d equal call was merged into this run, and shares its outcome.",
            "%d equal calls were merged into this run, and share its outcome.",
            count,
        )
        return dataclasses.replace(explanation, why=f"{explanation.why} {served % count}")
    return explanation
