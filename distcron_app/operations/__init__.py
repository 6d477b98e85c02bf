"""Operations on schedules, runs, nodes and locks.

An operation validates its input, writes the change and its audit entry in one transaction, and
wakes the nodes on commit. A repeated idempotency key has no further effect. Operations do not check
permissions; user interfaces call them through ``actions``, which does.
"""
