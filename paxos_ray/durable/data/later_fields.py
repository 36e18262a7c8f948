"""Support for adding fields to public dataclasses.

Journals and states contain instances pickled by earlier releases, such as the result of
`step(run.status)`.
"""

from dataclasses import MISSING, fields
from typing import Any


def gains_fields[C: type](cls: C) -> C:
    """Make a slotted dataclass use defaults for any fields missing from a pickle."""
    cls.__setstate__ = _set_state  # type: ignore[attr-defined]
    return cls


def _set_state(self: Any, state: Any) -> None:
    declared = fields(self)
    values = {each.name: each.default for each in declared if each.default is not MISSING}
    for each in declared:
        if each.default_factory is not MISSING:
            values[each.name] = each.default_factory()
    if isinstance(state, list):  # frozen dataclasses are pickled by position
        values.update(zip((each.name for each in declared), state, strict=False))
    else:
        _, slots = state
        values.update(slots)
    for each in declared:
        object.__setattr__(self, each.name, values[each.name])
