"""The options that only methods of durable actors have, as in `job.work.options(run_id="17")`.

To add one, give it a key in `ActorOptions`, a field in `GivenOptions`, and a check in `updated`.
If only a start takes it, `check_not_for_start` has to name it, too. `ActorMethod` and `TypedMethod`
then have the keyword, and copies and pickles keep its value.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Any, Final, Literal, NamedTuple, Self

from paxos_ray.durable.calling.shares import Owner
from paxos_ray.handles.call_options import CallOptions
from paxos_ray.machines.actors.schema.attribute_rows import NOT_GIVEN, checked_attributes
from paxos_ray.machines.values.checks import flag, text
from paxos_ray.machines.values.paged_snapshot import Fields
from paxos_ray.wire.errors import InvalidArgument

MAX_ID_LENGTH: Final = 256

IfOpen = Literal["queue", "join"]

_START_ADVICE: Final = (
    "write options(…).start(…).result(), or start.remote(…) if it should not wait"
)


class ActorOptions(CallOptions, total=False):
    """The keywords of `ActorMethod.options`, which explains them together with `start`."""

    run_id: str | None
    if_open: IfOpen | None
    in_parents_place: bool | None
    tenant: str | None
    priority: int | None
    tags: Mapping[str, str] | None
    compare_by: str | None
    create: bool | None


class GivenOptions(NamedTuple):
    """The checked options of an `ActorMethod`, apart from those that every `Method` has. Pickles
    have the names of these fields: see `as_slots`."""

    run_id: str | None = None
    in_parents_place: bool = False
    attributes: Fields | None = None
    """The tenant, the priority and the tags, as plain `GivenAttributes`."""
    compare_by: str | None = None
    create: bool | None = None
    owner: Owner | None = None
    """The owner of the share of capacity that the calls take. Only the HTTP router sets this."""
    joins: bool = False

    @property
    def is_unordered(self) -> bool:
        """Whether calls and starts may pass the unanswered ones of this process. Those with an
        `owner` may, because they come from unrelated clients."""
        return self.owner is not None

    def updated(self, options: ActorOptions) -> Self:
        """A copy in which `options` replace the earlier values. Raises `InvalidArgument`."""
        changed: dict[str, Any] = {}
        if (run_id := options.get("run_id")) is not None:
            changed["run_id"] = checked_id(run_id)
        if (if_open := options.get("if_open")) is not None:
            if if_open not in ("queue", "join"):
                raise InvalidArgument(f"if_open must be 'queue' or 'join', not {if_open!r}")
            changed["joins"] = if_open == "join"
        if (compare_by := options.get("compare_by")) is not None:
            changed["compare_by"] = text("compare_by", compare_by)
        if (create := options.get("create")) is not None:
            changed["create"] = flag("create", create)
        if (in_parents_place := options.get("in_parents_place")) is not None:
            changed["in_parents_place"] = flag("in_parents_place", in_parents_place)
        given = checked_attributes(
            options.get("tenant"), options.get("priority"), options.get("tags")
        )
        if given != NOT_GIVEN:
            changed["attributes"] = given.over(self.attributes or NOT_GIVEN)
        return self._replace(**changed) if changed else self

    def check_not_for_start(self) -> None:
        """Raises `InvalidArgument` if there is an option that a call or a message would ignore."""
        if self.run_id is not None:
            raise InvalidArgument(f"run_id is for start: {_START_ADVICE}")
        if self.joins:
            raise InvalidArgument(f"if_open is for start: {_START_ADVICE}")
        if self.in_parents_place:
            raise InvalidArgument("in_parents_place is for start: call start(…) on this method")
        if self.attributes is not None:
            raise InvalidArgument(f"tenant, priority and tags are for start: {_START_ADVICE}")

    def as_slots(self) -> dict[str, Any]:
        """The options as a pickle of their method has them: each as a slot of its own.

        An option that has its default is left out. So a release that does not know it can load the
        method, and the fingerprint of a class that refers to the method does not change with a
        release. The only exception is `run_id`, which pickles have always had."""
        return {
            slot: value
            for slot, field in _FIELD_BY_SLOT.items()
            if (value := getattr(self, field)) != self._field_defaults[field] or field == "run_id"
        }

    @classmethod
    def take_from(cls, slots: dict[str, Any]) -> Self:
        """The inverse of `as_slots`. It removes the options from `slots`."""
        given = {field: slots.pop(slot) for slot, field in _FIELD_BY_SLOT.items() if slot in slots}
        return cls(**given)


NO_OPTIONS: Final = GivenOptions()

# The order and the identity of these strings both show in the bytes of a pickle.
_FIELD_BY_SLOT: Final = {sys.intern(f"_{field}"): field for field in sorted(GivenOptions._fields)}


def checked_id(id: object) -> str:
    """The id of a run. Raises `InvalidArgument`."""
    checked = text("a run's id", id)
    if len(checked) > MAX_ID_LENGTH:
        raise InvalidArgument(
            f"a run's id has {len(checked):,} characters, and may have {MAX_ID_LENGTH}"
        )
    return checked
