"""Lua guard that keeps an instance from voting for a while after it has lost its data."""

from __future__ import annotations

import re

from django.utils.translation import gettext as _

from distcron_app.locks.scripts import ACQUIRE, Script, ScriptCall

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
