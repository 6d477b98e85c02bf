"""Queries for the dashboard, the admin, the CLI and the API. None of them changes a run.

A query belongs in the subpackage of its subject. The modules beside those packages define the JSON
documents and the confirmation summaries, which draw on several subjects.
"""
