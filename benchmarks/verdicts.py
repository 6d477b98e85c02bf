"""Describe stored targets and figures in words."""

from collections.abc import Iterator, Mapping
from typing import Any


def summary_lines(result: Mapping[str, Any]) -> Iterator[str]:
    """Yield one line for each of a result's targets; see ``figures.verdict()``."""
    for item in result["target"]:
        what, unit, ours = item["what"], item["unit"], ""
        if item["peer"]:
            ours = f" ({_quantity(item['ours'], unit)})"
            what, unit = f"{what} relative to {item['peer']}", "×"
        figure = _quantity(item["value"], unit)
        if item.get("margin") is not None:
            figure += f" ± {item['margin']:.2f}"
        yield f"{result['benchmark']}: {what}: {figure}{ours}{_verdict(item, unit)}"


def format_number(value: float) -> str:
    """Round to three significant digits, or to a whole number from 100 upwards.

    >>> format_number(16666.667), format_number(0.33333), format_number(8)
    ('16,667', '0.333', '8')
    """
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"


def _quantity(value: float, unit: str) -> str:
    return f"{format_number(value)}{' ' if unit[:1].isalpha() else ''}{unit}"


def _verdict(item: Mapping[str, Any], unit: str) -> str:
    if item["limit"] is None:
        return ""
    limit = f"{'≥' if item['at_least'] else '≤'} {_quantity(item['limit'], unit)}"
    return f"; target {limit if item['limit'] else 0}: {'met' if item['reached'] else 'missed'}"
