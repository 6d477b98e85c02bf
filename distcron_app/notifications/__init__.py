"""Alerts about schedules, deduplicated across nodes.

``events`` detects failures and recoveries, ``incidents`` detects stalled schedules, ``scanner``
stores notifications and ``outbox`` delivers them through ``sending``, unless it holds them back
during an outage. ``messages``, ``chat`` and ``tracebacks`` build the content. Each node's sweep
calls ``Notifier.poll()``, which starts threads for anything slow. ``pings`` reports to a dead man's
switch. ``storing`` writes the text that a database may reject.
"""
