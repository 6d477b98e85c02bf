"""Queries for the dashboard, the admin, the CLI and the API. None of them changes a run.

A query belongs in the subpackage of its subject. ``documents`` turns the results into JSON. The
modules beside those packages serve several subjects.
"""
