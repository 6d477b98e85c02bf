"""A node session with one running job."""

import io
import json
from collections.abc import Mapping
from typing import Any

from distcron_app import lifecycle
from distcron_app.clock import Clock
from distcron_app.conf import Config
from distcron_app.scheduler.logging.console import JsonConsole
from distcron_app.scheduler.session import NodeSession
from distcron_app.workers.attempts.placement import Placement
from distcron_app.workers.attempts.runner import Outcome
from tests.factories import make_node, make_run, make_schedule


class RunningJob:
    """A session with one running job, and the executor that records its stop requests."""

    def __init__(self, delivery: str = "at_most_once", **schedule: Any) -> None:
        node = make_node()
        self.run = make_run(
            schedule=make_schedule(**schedule),
            state="running",
            attempt=1,
            node_id=node.pk,
            delivery=delivery,
        )
        self.run_ids = [self.run.pk]
        self.stop_reasons: list[str] = []
        self.placed = Placement("thread", 4242)
        self._stream = io.StringIO()
        self.session = NodeSession(
            config=Config(), clock=Clock(), log=JsonConsole(self._stream), executor=self
        )
        self.session.add(lifecycle.committed_claims([self.run.owner_token], node.pk))

    def cancel(self, causes: Mapping[int, str], *, reason: str) -> None:
        self.stop_reasons.append(reason)

    kill_runs = cancel

    def force_stop(self, run_id: int, cause: str) -> None:
        self.stop_reasons.append("forced")

    def placement(self, run_id: int) -> Placement:
        return self.placed

    def finish(self, state: Any, **fields: Any) -> None:
        self.session.outcomes.add([Outcome(self.run.pk, self.run.fencing_token, state, **fields)])
        self.session.flush(force=True)
        self.run.refresh_from_db()

    @property
    def events(self) -> dict[str, dict[str, Any]]:
        entries = map(json.loads, self._stream.getvalue().splitlines())
        return {entry["event"]: entry for entry in entries}
