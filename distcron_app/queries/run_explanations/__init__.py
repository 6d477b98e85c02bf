"""User-facing descriptions of runs, shared by the dashboard, CLI and API."""
