"""Queries about past and current runs: search, attempts, failures and statistics."""
