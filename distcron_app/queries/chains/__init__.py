"""Queries about chains, in which a parent's run starts the runs of its followers."""
