"""Convert a rule's wall-clock times to UTC across a zone's DST changes.

All values are whole UTC or wall seconds since 1970. A *segment* is the time between two changes,
and has one offset. The rule applies to a range of wall time in each segment, and a gap may add one
occurrence at its end. Searching, counting and forecasting all use these ranges, so they cannot
disagree. The package docstring lists the DST rules.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator

from distcron_app.timetable.walk import DAY_MINUTES, DstPolicy, WallRule
from distcron_app.timetable.zones import FIRST_SECOND, LAST_SECOND, Changes, changes_around

_THREE_HOURS = 3 * 3600  # Debian cron treats larger jumps as clock corrections
_DAY = 86_400


def next_second(rule: WallRule, timezone: str, after: int) -> int | None:
    """Return the first UTC second > ``after`` at which the rule runs."""
    after = max(after, FIRST_SECOND)
    second = after
    while second < LAST_SECOND:
        changes = changes_around(timezone, after, second)
        found = _walk(rule, changes, after)
        if found is None or found < changes.until:
            return found
        # The result lies beyond the clock changes that were loaded, so search again with a wider
        # range.
        second = found
    return None


def previous_second(rule: WallRule, timezone: str, before: int) -> int | None:
    """Return the last UTC second < ``before`` at which the rule runs."""
    before = min(before, LAST_SECOND)
    second = before
    while second > FIRST_SECOND:
        changes = changes_around(timezone, second, before)
        found = _walk_back(rule, changes, before)
        if found is None or found >= changes.since:
            return found
        second = found
    return None


def count_seconds(rule: WallRule, timezone: str, start: int, end: int) -> int:
    """Count the occurrences in (start, end]."""
    start, end = max(start, FIRST_SECOND), min(end, LAST_SECOND)
    if end <= start:
        return 0
    changes = changes_around(timezone, start, end)
    total = 0
    for index in range(bisect_right(changes.at, start), bisect_right(changes.at, end) + 1):
        low, high = _clipped(rule.policy, changes, index, start + 1, end + 1)
        total += rule.count_walls(low, high - 1)
        if index and start < changes.at[index - 1]:
            total += _gap_adds_occurrence(rule, changes, index - 1)
    return total


def masks(rule: WallRule, timezone: str, start: int, end: int) -> Iterator[tuple[int, int]]:
    """Yield (UTC second, bitmap) per day. Bit ``i`` is an occurrence ``i`` minutes later.

    Each occurrence in (start, end] appears exactly once.
    """
    start, end = max(start, FIRST_SECOND), min(end, LAST_SECOND)
    changes = changes_around(timezone, start, max(start, end))
    for index in range(bisect_right(changes.at, start), bisect_right(changes.at, end) + 1):
        low, high = _clipped(rule.policy, changes, index, start + 1, end + 1)
        for day in range(low // DAY_MINUTES, -(-high // DAY_MINUTES)):
            first = max(low - day * DAY_MINUTES, 0)
            bits = rule.day_times(day) & ((1 << max(high - day * DAY_MINUTES, 0)) - 1)
            if bits := bits >> first:
                yield (day * DAY_MINUTES + first) * 60 - changes.offsets[index], bits
        if (
            index
            and start < changes.at[index - 1]
            and _gap_adds_occurrence(rule, changes, index - 1)
        ):
            yield changes.at[index - 1], 1


def moved_wall(rule: WallRule, timezone: str, second: int) -> int | None:
    """Return the local time that a DST gap skipped and that runs at ``second`` instead.

    ``second`` is in UTC. Return None if the rule moves no time there.
    """
    changes = changes_around(timezone, second, second)
    index = bisect_left(changes.at, second)
    if (
        index == len(changes.at)
        or changes.at[index] != second
        or not _shifts_from_gap(rule, changes, index)
    ):
        return None
    skipped = rule.next_wall(_minute_from(changes.ends[index]))
    return None if skipped is None else skipped * 60


def repeated_wall(rule: WallRule, timezone: str, second: int) -> int | None:
    """Return the local time of the UTC ``second`` if DST repeats that time, or else None.

    The result is also None if ``rule`` runs both times.
    """
    policy = rule.policy
    if policy.first_pass and policy.second_pass:
        return None
    changes = changes_around(timezone, second, second)
    index = bisect_right(changes.at, second)
    wall = second + changes.offsets[index]
    if policy.second_pass:
        is_repeated = index and _is_fold(changes, index - 1) and wall < changes.ends[index - 1]
    else:
        is_repeated = (
            index < len(changes.at) and _is_fold(changes, index) and wall >= changes.starts[index]
        )
    return wall if is_repeated else None


def wall_to_utc(timezone: str, wall: int, policy: DstPolicy) -> list[int]:
    """Return the UTC seconds at which the zone's clock shows ``wall``.

    For a time in a gap, this is the end of the gap if ``policy`` shifts, and otherwise empty.
    """
    changes = changes_around(timezone, wall - _DAY, wall + _DAY)
    found = []
    for index, offset in enumerate(changes.offsets):
        begins = changes.at[index - 1] if index else changes.since
        stops = changes.at[index] if index < len(changes.at) else changes.until
        if begins <= wall - offset < stops and _runs(policy, changes, index, wall):
            found.append(wall - offset)
        if policy.shifts and index and _is_inside_gap(changes, index - 1, wall):
            found.append(changes.at[index - 1])
    return found


def utc_bounds(timezone: str, wall: int) -> tuple[int, int]:
    """Return the first and last UTC second at which the zone's clock reaches ``wall``.

    For a time in a gap, both are the end of the gap.
    """
    changes = changes_around(timezone, wall - 2 * _DAY, wall + 2 * _DAY)
    found = []
    for index, offset in enumerate(changes.offsets):
        begins = changes.at[index - 1] if index else changes.since
        stops = changes.at[index] if index < len(changes.at) else changes.until
        if begins <= wall - offset < stops:
            found.append(wall - offset)
        elif index and changes.ends[index - 1] <= wall < changes.starts[index - 1]:
            found.append(begins)
    return found[0], found[-1]


def _walk(rule: WallRule, changes: Changes, after: int) -> int | None:
    policy = rule.policy
    index = bisect_right(changes.at, after)
    bound = after + changes.offsets[index] + 1
    if not policy.second_pass:
        bound = max(bound, _low(policy, changes, index))
    wall = rule.next_wall(-(-bound // 60))
    while wall is not None and index < len(changes.at):
        if wall * 60 < changes.edges[index] or wall * 60 < _high(policy, changes, index):
            break
        if policy.shifts and _is_inside_gap(changes, index, wall * 60):
            return changes.at[index]
        index += 1
        low = _low(policy, changes, index)
        # ``wall`` is the rule's first match from ``bound`` on. If the new segment starts between
        # the two, ``wall`` is also the first match in that segment, so keep it. Otherwise search
        # again from the start of the segment.
        if not bound <= low <= wall * 60:
            bound, wall = low, rule.next_wall(_minute_from(low))
    return None if wall is None else wall * 60 - changes.offsets[index]


def _walk_back(rule: WallRule, changes: Changes, before: int) -> int | None:
    policy = rule.policy
    index = bisect_left(changes.at, before)
    last = before - 1 + changes.offsets[index]
    while True:
        wall = rule.previous_wall(min(last, _high(policy, changes, index) - 1) // 60)
        if index == 0 or (wall is not None and wall * 60 >= _low(policy, changes, index)):
            return None if wall is None else wall * 60 - changes.offsets[index]
        index -= 1
        if _shifts_from_gap(rule, changes, index):
            return changes.at[index]
        last = changes.ends[index] - 1


def _low(policy: DstPolicy, changes: Changes, index: int) -> int:
    """Return the first local second at which the rule applies in segment ``index``.

    A segment is the time between two clock changes.
    """
    if index == 0:
        return FIRST_SECOND - _DAY
    start, end = changes.starts[index - 1], changes.ends[index - 1]
    if policy.second_pass or not 0 < end - start <= _THREE_HOURS:
        return start
    return end  # skip the repeated times, which have run in the first pass


def _high(policy: DstPolicy, changes: Changes, index: int) -> int:
    """Return the local second at which the rule stops applying in segment ``index``."""
    if index == len(changes.at):
        return LAST_SECOND + _DAY
    start, end = changes.starts[index], changes.ends[index]
    if policy.first_pass or not 0 < end - start <= _THREE_HOURS:
        return end
    return start  # leave the repeated times to the second pass


def _runs(policy: DstPolicy, changes: Changes, index: int, wall: int) -> bool:
    return _low(policy, changes, index) <= wall < _high(policy, changes, index)


def _clipped(
    policy: DstPolicy, changes: Changes, index: int, first: int, stop: int
) -> tuple[int, int]:
    """Return a segment's range of wall minutes, limited to the UTC seconds [first, stop)."""
    offset = changes.offsets[index]
    low = max(first + offset, _low(policy, changes, index))
    high = min(stop + offset, _high(policy, changes, index))
    return _minute_from(low), _minute_from(high)


def _shifts_from_gap(rule: WallRule, changes: Changes, index: int) -> bool:
    """Return whether clock change ``index`` skips a time that the rule moves to its end."""
    if not rule.policy.shifts or not _is_gap(changes, index):
        return False
    skipped = rule.next_wall(_minute_from(changes.ends[index]))
    return skipped is not None and skipped * 60 < changes.starts[index]


def _gap_adds_occurrence(rule: WallRule, changes: Changes, index: int) -> bool:
    """Return whether a time moved out of a DST gap adds an occurrence at the gap's end.

    It adds none if the rule matches that time anyway.
    """
    start = changes.starts[index]
    is_real = start % 60 == 0 and rule.next_wall(start // 60) == start // 60
    return not is_real and _shifts_from_gap(rule, changes, index)


def _is_inside_gap(changes: Changes, index: int, wall: int) -> bool:
    return changes.ends[index] <= wall < changes.starts[index] and _is_gap(changes, index)


def _is_gap(changes: Changes, index: int) -> bool:
    return 0 < changes.starts[index] - changes.ends[index] < _THREE_HOURS


def _is_fold(changes: Changes, index: int) -> bool:
    return 0 < changes.ends[index] - changes.starts[index] <= _THREE_HOURS


def _minute_from(wall: int) -> int:
    """Return the first whole minute at or after the wall second."""
    return -(-wall // 60)
