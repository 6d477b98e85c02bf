"""The run state machine that the docs, the model and real nodes are checked against."""

# The states that may follow each state; "" stands for a new row.
TRANSITIONS: dict[str, frozenset[str]] = {
    "": frozenset({"queued", "claimed", "skipped"}),
    "queued": frozenset({"claimed", "cancelled", "skipped", "failed"}),
    "claimed": frozenset({"running", "queued", "cancelled", "failed"}),
    "running": frozenset({"succeeded", "failed", "cancelled", "queued", "lost"}),
    "lost": frozenset({"succeeded", "failed", "cancelled", "queued"}),
    "succeeded": frozenset(),
    "failed": frozenset({"queued"}),
    "cancelled": frozenset({"queued"}),
    "skipped": frozenset(),
}
