"""A run's tenant, priority and tags. See `rows` for the row format."""

from collections.abc import Mapping
from reprlib import repr as short_repr
from typing import Any, Final, NamedTuple

from paxos_ray.core.errors import InvalidArgument
from paxos_ray.machines.actors.schema.item_rows import are_pairs
from paxos_ray.machines.values.argument_kinds import ArgumentKind
from paxos_ray.machines.values.checks import integer, native

MAX_PRIORITY: Final = 1_000
MAX_TAGS: Final = 16
MAX_TEXT_LENGTH: Final = 200
"""The maximum length of a tenant, tag name or tag value, in characters."""

Tags = tuple[tuple[str, str], ...]
"""(name, value) pairs, sorted by name."""


class RunAttributes(NamedTuple):
    """A run's attributes.

    Runs without a `tenant` share the empty tenant. Lower `priority` values are served first.
    """

    tenant: str = ""
    priority: int = 0
    tags: Tags = ()


NO_ATTRIBUTES: Final = RunAttributes()


class GivenAttributes(NamedTuple):
    """The attributes passed to a start, with None for any that were omitted."""

    tenant: str | None = None
    priority: int | None = None
    tags: Tags | None = None

    def over(self, others: tuple[Any, ...]) -> tuple[Any, ...]:
        """Return the attributes as a plain tuple, filling in omitted ones from `others`."""
        pairs = zip(self, others, strict=True)
        return tuple(other if own is None else own for own, other in pairs)


NOT_GIVEN: Final = GivenAttributes()


def checked_attributes(tenant: object, priority: object, tags: object) -> GivenAttributes:
    """Validate user-supplied attributes, raising `InvalidArgument` if they are invalid."""
    return GivenAttributes(
        None if tenant is None else checked_tenant(tenant),
        None if priority is None else _checked_priority(priority),
        None if tags is None else checked_tags(tags),
    )


def checked_tenant(tenant: object) -> str:
    """Validate a user-supplied tenant, raising `InvalidArgument` if it is invalid."""
    return _checked_text("tenant", tenant)


def checked_tags(tags: object) -> Tags:
    """Validate user-supplied tags, raising `InvalidArgument` if they are invalid."""
    if not isinstance(tags, Mapping):
        raise InvalidArgument(
            f"tags must be a dict of strings, such as {{'order': '17'}}, not {short_repr(tags)}"
        )
    if len(tags) > MAX_TAGS:
        raise InvalidArgument(f"a run can have at most {MAX_TAGS} tags, not {len(tags):,}")
    checked = {}
    for given_name, value in tags.items():
        name = _checked_text("the name of a tag", given_name)
        if "=" in name:  # commands and the page take tags as NAME=VALUE
            raise InvalidArgument(f"the name of a tag must not contain '=', but {name!r} does")
        checked[name] = _checked_text(f"the tag {name!r}", value, least=0)
    return tuple(sorted(checked.items()))


def _checked_priority(priority: object) -> int:
    checked = integer("priority", priority)
    if abs(checked) > MAX_PRIORITY:
        raise InvalidArgument(
            f"priority must be from {-MAX_PRIORITY} (first) to {MAX_PRIORITY} (last), not {checked}"
        )
    return checked


def _checked_text(subject: str, value: object, least: int = 1) -> str:
    text = native(value)
    if not isinstance(text, str):
        raise InvalidArgument(f"{subject} must be a string, not {short_repr(value)}")
    if not least <= len(text) <= MAX_TEXT_LENGTH:
        raise InvalidArgument(
            f"{subject} must have {least} to {MAX_TEXT_LENGTH} characters, not {len(text):,}"
        )
    return str.__str__(text)  # for an enum member, this returns its value


def _are_given(fields: Any) -> bool:
    if type(fields) is not tuple or len(fields) != len(NOT_GIVEN):
        return False
    tenant, priority, tags = GivenAttributes._make(fields).over(NO_ATTRIBUTES)
    has_types = (type(tenant), type(priority), type(tags)) == (str, int, tuple)
    return has_types and abs(priority) <= MAX_PRIORITY and len(tags) <= MAX_TAGS and are_pairs(tags)


GIVEN_ATTRIBUTES: Final = ArgumentKind("a tenant, a priority and tags", _are_given)
