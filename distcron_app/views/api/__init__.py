"""The HTTP API. Responses have the same format as ``schedulerctl --json``."""
