"""The Redlock algorithm."""

import itertools
import random
import threading
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from django.utils.translation import gettext as _

from distcron_app.clock import Clock
from distcron_app.errors import LockUnavailable
from distcron_app.locks import scripts
from distcron_app.locks.base import Lease, LockBackend, LockInfo, leases_for, validate_ttl
from distcron_app.locks.redlock.instances import (
    Ballot,
    InstanceGroup,
    Tally,
    cast_ballots,
    majority_holder,
    refused,
    tally,
)
from distcron_app.locks.redlock.voters import (
    GUARDED_ACQUIRE,
    GUARDED_PROBE,
    InstanceStatus,
    NotVoting,
    Voter,
    with_guard_arguments,
)
from distcron_app.locks.scripts import Owner, ScriptCall, build_calls

# The instances' clock rates may differ by 1%, and their expiry has a precision of 2 ms.
_DRIFT_FACTOR = 0.01
_DRIFT_MS = 2
# Retry delays vary by up to 50%, so that contenders that split the vote do not collide again.
_JITTER = 0.5
# The shortest hold that release_after() requests. A shorter one could end before the votes arrive,
# and would look like a lost lease.
_MIN_HOLD_MS = 250


def quorum_size(instance_count: int) -> int:
    """Return the number of instances that form a majority.

    >>> [quorum_size(count) for count in (3, 4, 5)]
    [2, 3, 3]
    """
    return instance_count // 2 + 1


def drift_ms(ttl_ms: int) -> float:
    """Return the part of a TTL that is set aside for clock drift.

    >>> drift_ms(15_000)
    152.0
    """
    return ttl_ms * _DRIFT_FACTOR + _DRIFT_MS


def lease_end(sent_at: float, ttl_ms: int) -> float:
    """Return the monotonic expiry time of a lease that was requested at ``sent_at``.

    >>> lease_end(100.0, 10_000)
    109.898
    """
    return sent_at + (ttl_ms - drift_ms(ttl_ms)) / 1000


class RedlockBackend(LockBackend):
    """Locks granted by a majority of the instances in ``aliases``. A minority may fail.

    1. The request is sent to all instances in parallel.
    2. A lock is acquired if a quorum grants it and validity time remains: the TTL minus the
       elapsed time and the drift allowance. The lease expires at the end of that time.
    3. Other locks are released on all instances; on unreachable ones, with a later call. Only a
       split vote is retried, up to ``retries`` times after ``retry_delay_ms`` with jitter.
    4. An instance that restarted or lost its data does not vote for ``rejoin_ms``. No TTL may be
       longer, so every lock that it lost has expired by then.

    The algorithm is from "Distributed Locks with Redis" in the Redis documentation. Its limits
    were described by Martin Kleppmann, "How to do distributed locking" (2016), and disputed by
    Salvatore Sanfilippo, "Is Redlock safe?" (2016):

    - A paused holder (a stopped process, a suspended machine) may continue after its lease has
      expired. The fencing token covers this: writes with an outdated token are rejected.
    - A clock that jumps forward expires locks early. One instance does no harm, but if a quorum
      jumps together, a lock can have two holders. The unique database row of each occurrence
      covers this: only one of them gets the run.
    - An instance that restarts unnoticed forgets its votes. Its uptime and a marker key reveal the
      restart, unless its clock also jumps forward. The unique row covers this too.

    ``note`` is stored with each lock as the holder's label. Each round of voting blocks for at
    most the largest socket timeout, or twice that if it has to be rolled back. A hung minority
    does not delay a granted acquire. Other calls wait for it once, as long again as the quorum
    took, and then ignore it until it replies.
    """

    name = "redlock"

    def __init__(
        self,
        aliases: Sequence[str],
        namespace: str,
        *,
        rejoin_ms: int,
        retries: int = 3,
        retry_delay_ms: int = 200,
        note: str = "",
        clock: Clock | None = None,
    ) -> None:
        self.quorum = quorum_size(len(aliases))
        self._namespace = namespace
        self._rejoin_ms = rejoin_ms
        self._retries = retries
        self._retry_delay_ms = retry_delay_ms
        self._note = note.encode("utf-8", "replace")
        self._clock = clock or Clock()
        self._voters = tuple(Voter(alias, rejoin_ms, self._clock) for alias in aliases)
        self._instances = InstanceGroup(self._voters, namespace)

    def acquire(self, wanted: Mapping[str, str], ttl_ms: int) -> dict[str, Lease]:
        """Acquire the locks that a quorum grants.

        Raise ValueError if the TTL exceeds ``rejoin_ms``.
        """
        self._validate_ttl(ttl_ms)
        leases: dict[str, Lease] = {}
        owners = list(wanted.items())
        for retry in range(self._retries + 1):
            if not owners:
                break
            if retry:
                self._wait_before_retry()
            expires_at = lease_end(self._clock.monotonic(), ttl_ms)
            calls = self._acquire_calls(owners, ttl_ms)
            ballots = self._instances.broadcast(calls, owners, quorum=self.quorum, is_vote=True)
            if len(cast_ballots(ballots)) < self.quorum:
                self._instances.roll_back(list(wanted.items()), owners, ballots)
                raise self._unavailable(ballots)
            won, lost, split = self._tally(owners, ballots, expires_at)
            self._instances.roll_back(lost + split, owners, ballots)
            leases |= leases_for(won, expires_at)
            owners = split
        return {name: leases[name] for name in wanted if name in leases}

    def renew(self, leases: Collection[Lease], ttl_ms: int) -> dict[str, Lease]:
        """Extend the leases that a quorum still holds.

        A lock is restored on instances that have lost it, so it survives a rolling restart. One
        that a quorum has lost is released. If the vote is split, the remaining keys stay until the
        holder releases them: they may be all that keeps a rival out while the holder still works.
        """
        self._validate_ttl(ttl_ms)
        return self._extend(leases, ttl_ms)

    def reserve(self, lease: Lease, hold_ms: int, ttl_ms: int) -> None:
        """Keep the lock for ``hold_ms`` even if this process dies.

        It may exceed ``rejoin_ms``, because no holder relies on it. If a majority restarts, the
        minimum hold ends early, but mutual exclusion is not affected.
        """
        if hold_ms > ttl_ms:
            self._extend([lease], hold_ms)

    def release_after(self, lease: Lease, hold_ms: int) -> bool:
        """Let the lock expire in ``hold_ms``."""
        return bool(self._extend([lease], max(hold_ms, _MIN_HOLD_MS)))

    def release(self, leases: Collection[Lease]) -> set[str]:
        """Delete the keys on all instances; on unreachable ones, with a later call.

        If replies are late, a released name may be missing from the result.
        """
        owners = scripts.owners_of(leases)
        calls = build_calls(scripts.RELEASE, self._namespace, owners)
        ballots = self._instances.broadcast(calls, quorum=self.quorum)
        for voter, ballot in zip(self._voters, ballots, strict=True):
            if isinstance(ballot, Exception):
                voter.abandon(owners, is_sent=True)
        votes_by_owner = zip(*self._require_quorum(ballots), strict=True)
        return {
            name
            for (name, _token), votes in zip(owners, votes_by_owner, strict=True)
            if 1 in votes and votes.count(0) < self.quorum
        }

    def inspect(self, names: Collection[str]) -> dict[str, LockInfo]:
        """Return the locks among ``names`` that a quorum holds under the same token."""
        reports: dict[str, list[LockInfo]] = {name: [] for name in names}
        calls = build_calls(scripts.INSPECT, self._namespace, [(name, "") for name in reports])
        for results in self._require_quorum(self._instances.broadcast(calls)):
            for name, info in scripts.parse_lock_infos(list(reports), results).items():
                reports[name].append(info)
        holders = (majority_holder(infos, self.quorum) for infos in reports.values())
        return {holder.name: holder for holder in holders if holder is not None}

    def held(self) -> list[LockInfo]:
        """Return the locks of this namespace, using the indexes of all instances."""
        call = ScriptCall(scripts.LIST_KEYS, 1, [scripts.index_key(self._namespace)])
        keys = set(itertools.chain(*self._require_quorum(self._instances.broadcast([call]))))
        names = sorted(scripts.lock_name(self._namespace, key) for key in keys)
        return list(self.inspect(names).values())

    def force_release(self, name: str) -> bool:
        """Delete a lock on all reachable instances. Return True if any of them had it."""
        calls = build_calls(scripts.FORCE_RELEASE, self._namespace, [(name, "")])
        return any(results[0] for results in self._require_quorum(self._instances.broadcast(calls)))

    def ping(self) -> float:
        """Return the seconds that a quorum took to confirm that it can vote and write."""
        sent_at = self._clock.monotonic()
        self._require_quorum(self._probe(self.quorum))
        return self._clock.monotonic() - sent_at

    def members(self) -> tuple[InstanceStatus, ...]:
        """Return the status of each instance. Blocks for the socket timeout if one is hung."""
        return tuple(map(_status, self._voters, self._probe(quorum=None), strict=False))

    def close(self) -> None:
        """Close the connections and stop their threads. The next call opens new ones."""
        self._instances.fanout.close()

    def _validate_ttl(self, ttl_ms: int) -> None:
        if validate_ttl(ttl_ms) > self._rejoin_ms:
            raise ValueError(
                f"Lock TTL: got {ttl_ms} ms. The maximum is {self._rejoin_ms} ms "
                "(LOCK_TTL_SECONDS), because a restarted Redis instance rejoins the quorum after "
                "that time, and the locks it lost must have expired by then."
            )

    def _tally(self, owners: list[Owner], ballots: list[Ballot], expires_at: float) -> Tally:
        """Count the votes. If ``expires_at`` has already passed, granted locks count as lost."""
        won, lost, split = tally(owners, ballots, self.quorum)
        if expires_at <= self._clock.monotonic():
            won, lost = [], won + lost
        return Tally(won, lost, split)

    def _extend(self, leases: Collection[Lease], ttl_ms: int) -> dict[str, Lease]:
        owners = scripts.owners_of(leases)
        expires_at = lease_end(self._clock.monotonic(), ttl_ms)
        calls = build_calls(scripts.RENEW, self._namespace, owners, str(ttl_ms))
        replies = self._instances.broadcast(calls, owners, quorum=self.quorum)
        ballots = list(map(_renewal_ballot, self._voters, replies, strict=False))
        self._require_quorum(ballots)
        kept, lost, _split = self._tally(owners, ballots, expires_at)
        self._instances.roll_back(lost, owners, ballots)
        # Restore the renewed locks on the instances that have lost them.
        missing = [list(refused(owners, ballot).intersection(kept)) for ballot in ballots]
        remaining_ms = int((expires_at - self._clock.monotonic()) * 1000)
        if any(missing) and remaining_ms > 0:
            requests = [self._acquire_calls(each, remaining_ms) for each in missing]
            self._instances.fanout.execute(requests)
        return leases_for(kept, expires_at)

    def _acquire_calls(self, owners: list[Owner], ttl_ms: int) -> list[ScriptCall]:
        calls = build_calls(GUARDED_ACQUIRE, self._namespace, owners, str(ttl_ms), self._note)
        return [with_guard_arguments(call, self._namespace, self._rejoin_ms) for call in calls]

    def _probe(self, quorum: int | None) -> list[Ballot]:
        key = scripts.probe_key(self._namespace)
        call = ScriptCall(GUARDED_PROBE, 1, [key, str(scripts.PROBE_TTL_MS)])
        call = with_guard_arguments(call, self._namespace, self._rejoin_ms)
        return self._instances.broadcast([call], quorum=quorum, is_vote=True)

    def _require_quorum(self, ballots: list[Ballot]) -> list[list[Any]]:
        cast = cast_ballots(ballots)
        if len(cast) < self.quorum:
            raise self._unavailable(ballots)
        return cast

    def _unavailable(self, ballots: list[Ballot]) -> LockUnavailable:
        statuses = map(_status, self._voters, ballots, strict=False)
        causes = [f"{status.alias}: {status.cause}" for status in statuses if status.state != "up"]
        text = _("%(count)d of %(all)d instances responded, %(quorum)d required; %(causes)s") % {
            "count": len(ballots) - len(causes),
            "all": len(ballots),
            "quorum": self.quorum,
            "causes": "; ".join(causes),
        }
        return LockUnavailable(self.name, text)

    def _wait_before_retry(self) -> None:
        factor = random.uniform(1 - _JITTER, 1 + _JITTER)  # noqa: S311
        self._clock.wait(threading.Event(), self._retry_delay_ms * factor / 1000)


def _renewal_ballot(voter: Voter, ballot: Ballot) -> Ballot:
    """Replace the ballot of a recently restarted instance with an error if it refused a renewal.

    The instance may have lost the key in the restart, so its refusal does not prove that the lease
    is lost.
    """
    if isinstance(ballot, list) and 0 in ballot and not voter.may_vote:
        return voter.kept_out(may_hold=True)
    return ballot


def _status(voter: Voter, ballot: Ballot) -> InstanceStatus:
    if isinstance(ballot, list):
        return InstanceStatus(alias=voter.alias, state="up")
    text = str(ballot).rstrip(".")
    if isinstance(ballot, NotVoting):
        return InstanceStatus(alias=voter.alias, state="kept out", cause=text)
    return InstanceStatus(alias=voter.alias, state="down", cause=f"{type(ballot).__name__}: {text}")
