"""Fixed limits shared by the scheduler and the health checks."""

# The drain period without DRAIN_SECONDS. A stop timeout of an hour leaves another minute for the
# node to record the runs that it cuts off, and for the server of --with to finish its requests.
LONG_DRAIN_SECONDS = 3540.0
# Without DRAIN_SECONDS, how long a stop waits for what another node can do again.
SHORT_DRAIN_SECONDS = 25.0
# Jobs that are cancelled at the end of a drain have this long before they are killed.
CANCEL_GRACE_SECONDS = 2.0
# A node warns if its host clock differs from the database clock by more than this.
CLOCK_OFFSET_ALERT_MS = 2000
