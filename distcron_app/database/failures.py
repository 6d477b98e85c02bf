"""The earlier path of ``error_kinds``, from which the released sample project imports this name."""

from distcron_app.database.error_kinds import is_outage

__all__ = ["is_outage"]
