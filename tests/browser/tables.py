"""Locators for the rows of a table."""

from typing import Any

from playwright.sync_api import Page


def row(page: Page, text: str) -> Any:
    return page.locator("tbody tr").filter(has_text=text)
