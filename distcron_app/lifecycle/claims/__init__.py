"""Claim scheduled times and queued runs."""
