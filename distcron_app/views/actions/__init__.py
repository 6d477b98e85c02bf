"""Confirmation pages for the actions in ``operations.actions``."""
