"""Health checks for ``schedulerctl doctor``. Each finding has a severity and a suggested fix.

There is one module per area. ``check_*`` functions collect data, and pure ``evaluate_*`` functions
turn it into findings. The only write is a test lock with a TTL of one second in each Redis.

Finding codes are a stable, documented interface.
"""
