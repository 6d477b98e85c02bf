"""Worker processes, which execute the attempts that a node has claimed.

A fork server starts the workers, so that one that dies can be replaced at any time. Assignments and
outcomes cross in batches over one socket per worker. A run uses either a thread of a shared worker
or a separate process, which can be killed on its own.

Code belongs to the process that runs it: ``node_side``, ``fork_server`` or ``worker_side``. The
modules here, and ``fork_safety``, serve several processes. ``spawning`` must keep its path, because
a node names it in the command that starts a worker, even after an upgrade in place.
"""
