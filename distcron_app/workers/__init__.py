"""Worker processes, which execute the attempts that a node has claimed.

A fork server starts the workers, so that one that dies can be replaced at any time. Assignments and
outcomes cross one socket per worker. A worker has a number of slots. By default it has one, so that
each attempt has the process to itself, and can be killed alone.

Code belongs to the process that runs it: ``node_side``, ``fork_server`` or ``job_side``. The job's
side executes attempts with ``attempts``, ``output`` and ``shared_loop``; Celery workers and the
test helpers use the first two as well. ``spawning`` must keep its path, because a node names it in
the command that starts a worker, even after an upgrade in place.
"""
