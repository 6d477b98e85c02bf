"""Lock reports for the dashboard, CLI and API: who holds each lock, and whether it is stuck."""
