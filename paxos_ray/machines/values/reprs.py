"""Values as text, for error messages and reports."""

from __future__ import annotations

from typing import Any


def safe_repr(value: Any, max_length: int | None = None) -> str:
    """The `repr` of a user's value, or `<Type>` if that raises. A text longer than `max_length` is
    cut to that length, and ends in an ellipsis."""
    try:
        text = repr(value)
    except BaseException:  # noqa: BLE001 - a user's class may raise anything
        text = f"<{type(value).__qualname__}>"
    return text if max_length is None or len(text) <= max_length else f"{text[: max_length - 1]}…"
