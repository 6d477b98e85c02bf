"""Run a lock script on all Redlock instances, count the votes, and clean up after failed ones."""

import collections
import dataclasses
import functools
import itertools
from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

import redis

from distcron_app.locks.base import LockInfo
from distcron_app.locks.redlock.channel import Fanout, Reply, Wait
from distcron_app.locks.redlock.voters import NotVoting, Voter
from distcron_app.locks.scripts import RELEASE, WON, Owner, ScriptCall, build_calls

# One instance's vote on each owner, a (lock name, token) pair, of a request, or the error that
# prevented it from voting. A vote is WON, a refusal (0, or the holder's token), or None for an
# abstention.
type Ballot = list[Any] | Exception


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


def _without_votes_for(barred: set[Owner], owners: Sequence[Owner], ballot: Ballot) -> Ballot:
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


class InstanceGroup:
    """The instances of one quorum. Lists of ballots are in the order of ``voters``."""

    def __init__(self, voters: Sequence[Voter], namespace: str) -> None:
        self.fanout = Fanout(voters)
        self._voters = voters
        self._namespace = namespace

    def broadcast(
        self,
        calls: Iterable[ScriptCall],
        owners: Sequence[Owner] = (),
        *,
        quorum: int | None = None,
        is_vote: bool = False,
    ) -> list[Ballot]:
        """Run ``calls`` on every instance, and return each instance's ballot.

        Each instance first releases the tokens that earlier failed requests may have left on it.
        ``owners`` are the (lock name, token) pairs that the calls use. Return as soon as ``quorum``
        instances agree; without it, wait for all. ``is_vote`` skips the instances that may not
        vote, and turns the votes on tokens in ``Voter.barred()`` into abstentions.
        """
        calls = list(calls)
        if not calls:
            return [[] for _ in self._voters]
        barred = [voter.barred(owners) if is_vote else set() for voter in self._voters]
        abandoned = {
            voter: voter.take_abandoned(owners)
            for voter in self._voters
            if voter.may_vote or not is_vote
        }
        requests = [
            self._release_calls(abandoned[voter]) + calls if voter in abandoned else []
            for voter in self._voters
        ]
        policy = None
        if quorum:
            # Choose the instances whose replies can end the wait. If an instance has an unconfirmed
            # release of one of these tokens (``barred``), its vote on that token becomes an
            # abstention. Leave such instances out, provided that enough others remain for a quorum.
            deciding = [index for index, tokens in enumerate(barred) if not tokens]
            indexes = deciding if len(deciding) >= quorum else range(len(barred))
            policy = functools.partial(self._wait, indexes, quorum, len(calls), is_vote)
        replies = self.fanout.execute(requests, policy)
        ballots = []
        for voter, reply, tokens in zip(self._voters, replies, barred, strict=True):
            if isinstance(reply, list):
                voter.confirm_released(abandoned[voter])
            ballot = _to_ballot(voter, reply, len(calls), is_vote)
            ballots.append(_without_votes_for(tokens, owners, ballot))
        return ballots

    def roll_back(self, failed: list[Owner], owners: list[Owner], ballots: list[Ballot]) -> None:
        """Release the locks in ``failed``, which are among the ``owners`` of an unsuccessful vote.

        Instances that replied are waited for. A slow one gets the release queued behind the request
        it has yet to answer, and a disconnected one gets it with a later call.
        """
        if not failed:
            return
        slow: dict[Voter, list[Owner]] = {}
        responsive: dict[Voter, list[Owner]] = {}
        for voter, ballot in zip(self._voters, ballots, strict=True):
            if isinstance(ballot, NotVoting) and not ballot.may_hold:
                continue
            voter.abandon(set(failed) - refused(owners, ballot), is_sent=False)
            if isinstance(ballot, redis.TimeoutError):
                slow[voter] = voter.take_abandoned(failed)
            elif not isinstance(ballot, redis.ConnectionError | OSError):
                responsive[voter] = voter.take_abandoned(failed)
        self.fanout.send(self._release_requests(slow))
        replies = self.fanout.execute(self._release_requests(responsive))
        for voter, reply in zip(self._voters, replies, strict=True):
            if isinstance(reply, list):
                voter.confirm_released(responsive[voter])

    def _wait(
        self,
        indexes: Sequence[int],
        quorum: int,
        call_count: int,
        is_vote: bool,
        replies: list[Reply | None],
    ) -> Wait:
        """Return how to wait, given the replies so far.

        Keep waiting until a quorum of the instances in ``indexes`` agrees. The remaining instances
        then get a grace period, unless a vote was clearly won.
        """
        results = [
            reply[-call_count:]
            for index in indexes
            if isinstance(reply := replies[index], list)
            and (self._voters[index].may_vote or not is_vote)
        ]
        if len(results) < quorum or all(results.count(result) < quorum for result in results):
            return Wait.TIMEOUT
        votes = (vote for result in results for chunk in result for vote in chunk)
        return Wait.NONE if is_vote and all(vote == WON for vote in votes) else Wait.GRACE

    def _release_requests(self, owners: dict[Voter, list[Owner]]) -> list[list[ScriptCall]]:
        return [self._release_calls(owners.get(voter, [])) for voter in self._voters]

    def _release_calls(self, owners: list[Owner]) -> list[ScriptCall]:
        return list(build_calls(RELEASE, self._namespace, owners)) if owners else []


def _to_ballot(voter: Voter, reply: Reply | None, call_count: int, is_vote: bool) -> Ballot:
    if reply is None:
        return voter.kept_out()
    if isinstance(reply, Exception):
        return NotVoting.from_error(reply) or reply
    if is_vote and not voter.may_vote:
        # The instance has restarted recently, which was detected only when the channel reconnected
        # to send this request. Discard its vote. It has executed the request, so it may hold keys
        # that have to be released.
        return voter.kept_out(may_hold=True)
    return list(itertools.chain.from_iterable(reply[-call_count:]))
