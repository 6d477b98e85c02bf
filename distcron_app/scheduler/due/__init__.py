"""Read the due schedules and queued runs in a node's queues."""
