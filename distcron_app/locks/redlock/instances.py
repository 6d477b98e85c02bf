"""Run a lock script on all Redlock instances, and clean up the keys of failed votes."""

from __future__ import annotations

import functools
import itertools
from collections.abc import Iterable, Sequence

import redis

from distcron_app.locks.redlock.ballots import Ballot, refused, without_votes_for
from distcron_app.locks.redlock.channel import Reply
from distcron_app.locks.redlock.fanout import Fanout, Wait
from distcron_app.locks.redlock.restart_guard import NotVoting
from distcron_app.locks.redlock.voters import Voter
from distcron_app.locks.scripts import RELEASE, WON, Owner, ScriptCall, build_calls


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
            ballots.append(without_votes_for(tokens, owners, ballot))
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
