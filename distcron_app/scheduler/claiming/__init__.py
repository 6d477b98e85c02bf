"""Decide what a node claims, and when."""
