"""The JSON documents that ``schedulerctl --json`` and the HTTP API share.

A ``Document`` declares each key once, with its schema and its value. Times are in UTC, and secret
arguments are masked. Callers check permissions.
"""
