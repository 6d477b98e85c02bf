"""The node's side of its workers: the pool, its record of each worker, and timeouts."""
