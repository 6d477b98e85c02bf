"""Compute scheduled times from cron expressions and intervals.

A timetable is an immutable value (Cron, CalendarInterval, Interval, Once, Union) whose occurrences
are aware UTC datetimes. This package uses no models, settings or clock: the same input and
``tzdata_version()`` give the same times on every node.

A DST change either skips local times (a gap) or repeats them (a fold). Unless ``gap`` and ``fold``
say otherwise, cron expressions behave as in Debian cron:

1. An expression is a wildcard if its minute or hour starts with ``*``; otherwise it is fixed.
2. A wildcard runs whenever the local time matches: never in a gap, twice in a fold.
3. Fixed times in a gap of under 3 hours run once in total, at the end of the gap.
4. Fixed times in a fold of up to 3 hours run only the first time.
5. Larger jumps count as clock corrections and get no special handling.

Calendar intervals count as fixed. If both day and weekday are restricted, either may match. Both
must match if one starts with ``*``, or if the weekday starts with ``&`` (a distcron extension).
"""
