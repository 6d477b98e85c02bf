"""Queries about nodes: which are alive, what code they run, and whether they may claim runs."""
