"""Per-instance Redlock state: whether it may vote, and which tokens it still has to release."""

import dataclasses
import math
import re
import threading
from collections.abc import Iterable
from typing import Any

import redis
from django.utils.encoding import force_str
from django.utils.translation import gettext as _

from distcron_app.clock import Clock
from distcron_app.locks.scripts import ACQUIRE, MAX_ABANDONED, Owner, Script, ScriptCall

# A prefix for a script. The last of KEYS is the marker key, and the last of ARGV is the rejoin
# delay in ms. Until that delay has passed, the script fails with KEPTOUT, the marker's age and the
# remaining ms, both by the instance's clock.
#
# The marker records since when the instance has kept its data. It has no TTL, so it is missing only
# if locks may be missing too: after a flush, an eviction or a restart without persistence. A marker
# in the future means that the clock was set back, and is reset.
_GUARD = """
local marker, rejoin = table.remove(KEYS), tonumber(table.remove(ARGV))
do
  local time = redis.call('TIME')
  local now = time[1] * 1000 + math.floor(time[2] / 1000)
  local born = redis.pcall('GET', marker)
  born = type(born) == 'string' and tonumber(born)
  if not born or born > now then
    redis.call('SET', marker, string.format('%.0f', now))
    born = now
  end
  if now < born + rejoin then
    return redis.error_reply(string.format('KEPTOUT %.0f %.0f', now - born, born + rejoin - now))
  end
end
"""
_KEPT_OUT = re.compile(r"KEPTOUT (\d+) (\d+)")

GUARDED_ACQUIRE = Script(_GUARD + ACQUIRE.text)
# KEYS[1] probe key; ARGV[1] TTL in ms. Returns {1} if the instance may vote and accepts writes.
GUARDED_PROBE = Script(_GUARD + "redis.call('SET', KEYS[1], '', 'PX', ARGV[1]) return {1}\n")


class NotVoting(Exception):
    """An instance is reachable but may not vote yet.

    ``may_hold`` is True if it executed the request anyway, and so may hold keys.
    """

    def __init__(self, cause: str, *, may_hold: bool = False) -> None:
        super().__init__(cause)
        self.may_hold = may_hold

    @classmethod
    def from_error(cls, error: Exception) -> NotVoting | None:
        """Parse the guard's error reply. Return None for any other error."""
        match = _KEPT_OUT.match(str(error))
        if match is None:
            return None
        ago, left = (int(ms) / 1000 for ms in match.groups())
        text = _("new or flushed %(ago).0f s ago, rejoins the quorum in %(left).0f s")
        return cls(text % {"ago": ago, "left": left})


def with_guard_arguments(call: ScriptCall, namespace: str, rejoin_ms: int) -> ScriptCall:
    """Append the marker key and the rejoin delay to a call of a guarded script."""
    keys, arguments = call.values[: call.key_count], call.values[call.key_count :]
    values = [*keys, f"{{{namespace}:lock}}-born", *arguments, str(rejoin_ms)]
    return ScriptCall(call.script, call.key_count + 1, values)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class InstanceStatus:
    """The status of one Redis instance.

    ``state`` is "up", "down" or "kept out" (reachable, but not voting), and ``cause`` says why.
    """

    alias: str
    state: str
    cause: str = ""


class Voter:
    """One Redis instance of the quorum. Thread-safe."""

    def __init__(self, alias: str, rejoin_ms: int, clock: Clock) -> None:
        self.alias = alias
        # Set when the quorum decides a request without this instance, and cleared by its next
        # reply.
        self.is_lagging = False
        self._rejoin_seconds = rejoin_ms / 1000
        self._clock = clock
        self._started_at = -math.inf
        # The tokens to release on this instance. The value is True if a release has been sent and
        # may still arrive.
        self._abandoned: dict[Owner, bool] = {}
        self._mutex = threading.Lock()

    @property
    def may_vote(self) -> bool:
        """Return False while locks that the instance lost in a restart may still be held."""
        return self._clock.monotonic() >= self._started_at + self._rejoin_seconds

    def read_uptime(self, connection: Any) -> None:
        """Read the instance's uptime in order to detect a restart.

        Once per connection is enough, because no connection survives a restart.
        """
        connection.send_command("INFO", "server", check_health=False)
        info = force_str(connection.read_response(), errors="replace")
        match = re.search(r"uptime_in_seconds:(\d+)", info)
        if match is None:
            raise redis.ConnectionError("INFO server does not report uptime_in_seconds")
        # Subtract a second. Redis truncates both the start time and the current time to whole
        # seconds, so the uptime may be 1 s too long.
        self._started_at = self._clock.monotonic() - max(0, int(match[1]) - 1)

    def kept_out(self, *, may_hold: bool = False) -> NotVoting:
        """Return the error that replaces the vote of a recently restarted instance."""
        uptime = max(0.0, self._clock.monotonic() - self._started_at)
        text = _("restarted %(ago).0f s ago, rejoins the quorum in %(left).0f s")
        params = {"ago": uptime, "left": max(0.0, self._rejoin_seconds - uptime)}
        return NotVoting(text % params, may_hold=may_hold)

    def abandon(self, owners: Iterable[Owner], *, is_sent: bool) -> None:
        """Remember tokens that may hold keys on this instance, to release them later.

        ``is_sent`` says that a release was already sent and may still arrive. Beyond the limit, the
        oldest tokens are dropped.
        """
        with self._mutex:
            for owner in owners:
                self._abandoned[owner] = self._abandoned.get(owner, False) or is_sent
            while len(self._abandoned) > MAX_ABANDONED:
                del self._abandoned[next(iter(self._abandoned))]

    def take_abandoned(self, in_use: Iterable[Owner]) -> list[Owner]:
        """Return the tokens to release now. They are remembered until ``confirm_released()``.

        If the instance is slow (``is_lagging``), return only those that the current request also
        uses (``in_use``), so that its growing backlog does not slow down every call. Those must be
        released now, because a later release would delete a lock that this request wins.
        """
        if not self._abandoned:
            return []
        with self._mutex:
            candidates = in_use if self.is_lagging else self._abandoned
            owners = [owner for owner in candidates if owner in self._abandoned]
            self._abandoned.update(dict.fromkeys(owners, True))
            return owners

    def confirm_released(self, owners: Iterable[Owner]) -> None:
        """Forget tokens that the instance has released."""
        with self._mutex:
            for owner in owners:
                self._abandoned.pop(owner, None)

    def barred(self, owners: Iterable[Owner]) -> set[Owner]:
        """Return the ``owners`` for which this instance's vote must not count.

        A release of their token was sent but not confirmed. It may still arrive over an old
        connection and delete the lock just won.
        """
        with self._mutex:
            return {owner for owner in owners if self._abandoned.get(owner)}
