"""Terminal output for the management commands: tables, progress, times, states and reports."""
