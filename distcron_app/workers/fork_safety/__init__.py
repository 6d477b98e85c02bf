"""Decide whether the node can be forked, and renew the state that a fork inherits from it."""
