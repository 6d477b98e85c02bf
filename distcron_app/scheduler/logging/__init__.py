"""The node's log: event formatting, and the relay of its processes' output and log records."""
