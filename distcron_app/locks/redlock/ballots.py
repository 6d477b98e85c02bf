"""Vote counting for Redlock. No I/O."""

from __future__ import annotations

import collections
import dataclasses
from collections.abc import Sequence
from typing import Any, NamedTuple

from distcron_app.locks.base import LockInfo
from distcron_app.locks.scripts import WON, Owner

# One instance's vote on each owner, a (lock name, token) pair, of a request, or the error that
# prevented it from voting. A vote is WON, a refusal (0, or the holder's token), or None for an
# abstention.
Ballot = list[Any] | Exception


class Tally(NamedTuple):
    """The (lock name, token) pairs of a request, grouped by the result of the vote.

    A quorum granted those in ``won``, and refused those in ``lost`` for the same reason. The rest
    are ``split``.
    """

    won: list[Owner]
    lost: list[Owner]
    split: list[Owner]


def cast_ballots(ballots: Sequence[Ballot]) -> list[list[Any]]:
    """Return the ballots that are not errors."""
    return [ballot for ballot in ballots if isinstance(ballot, list)]


def tally(owners: Sequence[Owner], ballots: Sequence[Ballot], quorum: int) -> Tally:
    """Count the votes for each owner."""
    result = Tally([], [], [])
    for owner, votes in zip(owners, zip(*cast_ballots(ballots), strict=True), strict=False):
        if votes.count(WON) >= quorum:
            result.won.append(owner)
        elif any(votes.count(vote) >= quorum for vote in votes if vote is not None):
            result.lost.append(owner)
        else:
            result.split.append(owner)
    return result


def refused(owners: Sequence[Owner], ballot: Ballot) -> set[Owner]:
    """Return the (lock name, token) pairs that this ballot's instance has refused."""
    if isinstance(ballot, Exception):
        return set()
    return {owner for owner, vote in zip(owners, ballot, strict=True) if vote not in (None, WON)}


def without_votes_for(barred: set[Owner], owners: Sequence[Owner], ballot: Ballot) -> Ballot:
    """Turn one instance's votes on the owners in ``barred`` into abstentions.

    An earlier release of those tokens may still reach the instance and delete the lock that it has
    just granted; see ``Voter.barred()``.
    """
    if not barred or isinstance(ballot, Exception):
        return ballot
    return [None if owner in barred else vote for owner, vote in zip(owners, ballot, strict=True)]


def majority_holder(infos: Sequence[LockInfo], quorum: int) -> LockInfo | None:
    """Return the holder that a quorum reports, with the smallest TTL and the largest age."""
    tokens = collections.Counter(info.owner_token for info in infos)
    token, count = tokens.most_common(1)[0] if tokens else (None, 0)
    if count < quorum:
        return None
    agreeing = [info for info in infos if info.owner_token == token]
    oldest = max(agreeing, key=lambda info: info.age_ms or 0)
    ttls = [info.ttl_ms for info in agreeing if info.ttl_ms is not None]
    # Take the details from the most often renewed copy. A renewal returns once a quorum has it, so
    # some instances may be behind.
    latest = max(agreeing, key=lambda info: info.renewals or 0)
    return dataclasses.replace(latest, age_ms=oldest.age_ms, ttl_ms=min(ttls, default=None))
