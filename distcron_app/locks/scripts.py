"""Lua scripts and key layout of Redis locks.

A lock is a string key with a TTL. Its value is
``<owner token>|<granted at>|<granted TTL>|<renewals>|<note>``. Times are in milliseconds, and
"granted at" is the time of the first grant by the Redis clock. An index set lists the keys, so that
listing locks needs neither KEYS nor SCAN. The index may contain expired keys.

All keys of a namespace share the hash tag ``{<namespace>:lock}``, and so one Redis Cluster slot. A
batch and its index update are then a single script call. Namespaces spread over the shards. One
shard handles well over 100,000 locks per second, more than a namespace needs, so splitting a batch
by slot would only add round trips.
"""

import dataclasses
import hashlib
import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from django.utils.encoding import force_str

from distcron_app.locks.base import Lease, LockInfo

# The result of ACQUIRE for a granted lock.
WON = 1
# Names per script call. A script blocks Redis while it runs: about 2 ms for 500 names.
_CHUNK_SIZE = 500
# The maximum number of tokens that await release. It equals the largest allowed BATCH_SIZE.
MAX_ABANDONED = 10_000
PROBE_TTL_MS = 1000

_NUMBER = "([0-9]{1,16})"
_VALUE = re.compile(rf"([^|]*)\|{_NUMBER}\|{_NUMBER}\|{_NUMBER}\|(.*)", re.DOTALL)

# (lock name, owner token)
type Owner = tuple[str, str]


class Script:
    """A Lua script and its SHA-1 digest for EVALSHA."""

    __slots__ = ("sha", "text")

    def __init__(self, text: str) -> None:
        self.text = text
        self.sha = hashlib.sha1(text.encode(), usedforsecurity=False).hexdigest()


@dataclasses.dataclass(frozen=True, slots=True)
class ScriptCall:
    """One script call for up to 500 names. The first ``key_count`` values are its keys."""

    script: Script
    key_count: int
    values: list[str | bytes]

    def eval_command(self) -> tuple[str | bytes | int, ...]:
        return ("EVAL", self.script.text, self.key_count, *self.values)

    def evalsha_command(self) -> tuple[str | bytes | int, ...]:
        return ("EVALSHA", self.script.sha, self.key_count, *self.values)


# A prefix for the scripts that may end without a write, which would report stale data on a former
# primary. It tries an SREM that changes nothing, and fails if the server is not a primary. Other
# errors, such as a full disk, are ignored because they do not prevent reading.
_REQUIRE_PRIMARY = """
local probe = redis.pcall('SREM', KEYS[1], '')
if type(probe) == 'table' and (probe.err:find('READONLY') or probe.err:find('NOREPLICAS')) then
  return probe
end
"""
# Prologue of the scripts that add to the index.
_PROLOGUE = """
local call = redis.call
local time = call('TIME')
local listed = {}
"""
# Epilogue of the scripts that add to the index. It adds keys in chunks because unpack() is limited
# by Lua's stack size. About one call in 16, chosen by its microsecond, also removes expired keys
# from the index.
_EPILOGUE = """
for first = 1, #listed, 1000 do
  call('SADD', KEYS[1], unpack(listed, first, math.min(first + 999, #listed)))
end
if time[2] % 16 == 0 then
  for _, key in ipairs(call('SRANDMEMBER', KEYS[1], 64)) do
    if call('EXISTS', key) == 0 then call('SREM', KEYS[1], key) end
  end
end
"""

# KEYS[1] index; KEYS[2..n] lock keys
# ARGV[1] TTL in ms; ARGV[2] note; ARGV[3..n+1] owner tokens, in the order of the keys
# Returns for each key 1 (acquired, or already held with this token) or the holder's token, which is
# '' if another client stored something else there.
# Atomic, since the key may expire or change between SET, GET and PEXPIRE, and a held key that is
# missing from the index would be invisible to operators.
# SET comes first: most keys are free, and at maxmemory Redis rejects only a script's first write.
# GET uses pcall, so that a key of another type does not fail the batch.
ACQUIRE = Script(
    _PROLOGUE
    + """
-- Lua prints numbers of up to 14 digits exactly, so until the year 5138.
local now = time[1] * 1000 + (time[2] - time[2] % 1000) / 1000
local rest = '|' .. now .. '|' .. ARGV[1] .. '|0|' .. ARGV[2]
local answers = {}
for i = 2, #KEYS do
  local token = ARGV[i + 1]
  local answer = 1
  if not call('SET', KEYS[i], token .. rest, 'NX', 'PX', ARGV[1]) then
    local value = redis.pcall('GET', KEYS[i])
    answer = type(value) == 'string' and string.match(value, '^[^|]*') or ''
    if answer == token then
      call('PEXPIRE', KEYS[i], ARGV[1])
      answer = 1
    end
  end
  if answer == 1 then
    listed[#listed + 1] = KEYS[i]
  end
  answers[i - 1] = answer
end
"""
    + _EPILOGUE
    + "return answers\n"
)

# KEYS[1] index; KEYS[2..n] lock keys
# ARGV[1] TTL in ms; ARGV[2..n] owner tokens
# Returns 1 (extended) or 0 (expired, or held by another owner) for each key.
# Atomic, since the lock may expire and pass to another node between GET and PEXPIRE.
# PEXPIRE comes first: it needs no memory, and later writes may then exceed maxmemory.
# The time of the first grant is kept, so that the lock's age is correct.
RENEW = Script(
    _REQUIRE_PRIMARY
    + _PROLOGUE
    + """
local ours = {}
for i = 2, #KEYS do
  local value = redis.pcall('GET', KEYS[i])
  ours[i - 1] = 0
  if type(value) == 'string' and string.match(value, '^[^|]*') == ARGV[i] then
    call('PEXPIRE', KEYS[i], ARGV[1])
    local first, renewals, note = string.match(value, '^([^|]*|%d+|)%d+|(%d+)(|.*)$')
    if first then
      value = first .. ARGV[1] .. '|' .. renewals + 1 .. note
      call('SET', KEYS[i], value, 'KEEPTTL')
    end
    listed[#listed + 1] = KEYS[i]
    ours[i - 1] = 1
  end
end
"""
    + _EPILOGUE
    + "return ours\n"
)

# KEYS[1] index; KEYS[2..n] lock keys
# ARGV[1..n-1] owner tokens
# Returns 1 (deleted) or 0 (gone, or somebody else's) for each key.
# Atomic, since between GET and DEL the lock may pass to another node, whose lock would then be
# deleted. It uses only commands that Redis accepts when its memory is full.
RELEASE = Script(
    _REQUIRE_PRIMARY
    + """
local released, ours = {}, {}
for i = 2, #KEYS do
  local value = redis.pcall('GET', KEYS[i])
  released[i - 1] = 0
  if type(value) == 'string' and string.match(value, '^[^|]*') == ARGV[i - 1] then
    ours[#ours + 1] = KEYS[i]
    released[i - 1] = 1
  end
end
for first = 1, #ours, 1000 do
  local last = math.min(first + 999, #ours)
  redis.call('DEL', unpack(ours, first, last))
  redis.call('SREM', KEYS[1], unpack(ours, first, last))
end
return released
"""
)

# KEYS[1] index; KEYS[2..n] lock keys
# ARGV as for RELEASE, unused
# Returns 1 (there was a lock) or 0 for each key, whoever owned it.
# Atomic, so that the index never lists a lock that an operator has just released.
FORCE_RELEASE = Script(
    """
local released = {}
for i = 2, #KEYS do
  released[i - 1] = redis.call('DEL', KEYS[i])
  redis.call('SREM', KEYS[1], KEYS[i])
end
return released
"""
)

# KEYS[1] index (unused, so that all scripts are called alike); KEYS[2..n] lock keys
# ARGV as for RELEASE, unused
# Returns for each key {value or false, TTL in ms, now in ms}; TTL -1 never expires, -2 absent.
# Atomic, so that value, TTL and age belong to the same owner.
INSPECT = Script(
    _REQUIRE_PRIMARY
    + """
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
local found = {}
for i = 2, #KEYS do
  local value = redis.pcall('GET', KEYS[i])
  if type(value) ~= 'string' then value = false end
  found[i - 1] = {value, redis.call('PTTL', KEYS[i]), now}
end
return found
"""
)

# KEYS[1] index. Returns its members.
LIST_KEYS = Script(_REQUIRE_PRIMARY + "return redis.call('SMEMBERS', KEYS[1])")

# KEYS[1] probe key; ARGV[1] note; ARGV[2] TTL in ms
# The probe is a script rather than a plain SET, so that it fails if the server rejects scripts.
PROBE = Script("return redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2])")


def lock_key(namespace: str, name: str) -> str:
    """Return the Redis key of a lock.

    >>> lock_key("distcron", "schedule:42")
    '{distcron:lock}:schedule:42'
    """
    return f"{{{namespace}:lock}}:{name}"


def lock_name(namespace: str, key: bytes | str) -> str:
    """Return the lock name for a key from the index.

    >>> lock_name("distcron", b"{distcron:lock}:schedule:42")
    'schedule:42'
    """
    return force_str(key, errors="replace").removeprefix(lock_key(namespace, ""))


def index_key(namespace: str) -> str:
    """Return the key of the index set. It cannot collide with a lock's key."""
    return f"{{{namespace}:lock}}-names"


def probe_key(namespace: str) -> str:
    """Return the key used to test whether Redis accepts writes."""
    return f"{{{namespace}:lock}}-probe"


def build_calls(
    script: Script, namespace: str, owners: Sequence[Owner], *args: str | bytes
) -> Iterator[ScriptCall]:
    """Yield the calls that run ``script`` for all owners, in order.

    ``args`` precede the tokens. Calls are idempotent: repeating one with the same tokens changes
    only the TTL and the renewal count.
    """
    index = index_key(namespace)
    prefix = lock_key(namespace, "")
    for start in range(0, len(owners), _CHUNK_SIZE):
        chunk = owners[start : start + _CHUNK_SIZE]
        keys: list[str | bytes] = [index]
        keys += [prefix + name for name, _ in chunk]
        yield ScriptCall(script, len(keys), [*keys, *args, *[token for _, token in chunk]])


def parse_lock_infos(names: Sequence[str], results: Sequence[Any]) -> dict[str, LockInfo]:
    """Parse the results of INSPECT, omitting the locks that are not held."""
    return {
        name: _parse_lock_info(name, force_str(value or b"", errors="replace"), ttl_ms, now_ms)
        for name, (value, ttl_ms, now_ms) in zip(names, results, strict=True)
        if ttl_ms != -2
    }


def _parse_lock_info(name: str, value: str, ttl_ms: int, now_ms: int) -> LockInfo:
    match = _VALUE.fullmatch(value)
    if match is None:
        token, _, note = value.partition("|")
        granted_at = granted_ms = renewals = None
    else:
        token, *numbers, note = match.groups()
        granted_at, granted_ms, renewals = map(int, numbers)
    return LockInfo(
        name=name,
        owner_token=token or None,
        note=note,
        ttl_ms=None if ttl_ms < 0 else ttl_ms,
        granted_ms=granted_ms,
        # Clamp the age at 0, because the Redis clock may have been set back.
        age_ms=None if granted_at is None else max(0, now_ms - granted_at),
        renewals=renewals,
    )


def owners_of(leases: Iterable[Lease]) -> list[Owner]:
    return [(lease.name, lease.owner_token) for lease in leases]
