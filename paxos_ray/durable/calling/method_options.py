"""Options that are specific to durable actor methods, as in `job.work.options(run_id="17")`.

To add an option, add a key to `ActorOptions`, a field to `GivenOptions` and a check to `updated`.
If it applies only to a start, also add it to `check_not_for_start`. `ActorMethod` and `TypedMethod`
then accept the keyword, and copies and pickles preserve its value.
"""

import sys
from collections.abc import Mapping
from typing import Any, Final, Literal, NamedTuple, Self, get_args

from paxos_ray.durable.calling.shares import Owner
from paxos_ray.handles.call_options import CallOptions
from paxos_ray.machines.actors.schema.attribute_rows import (
    NOT_GIVEN,
    GivenAttributes,
    checked_attributes,
)
from paxos_ray.machines.actors.schema.rows import Plain, fields_of
from paxos_ray.machines.values.checks import flag, text
from paxos_ray.wire.errors import InvalidArgument

MAX_ID_LENGTH: Final = 256

IfOpen = Literal["queue", "join", "join_queued"]

_START_ADVICE: Final = "use options(…).start(…).result(), or start.remote(…) to avoid waiting"


class ActorOptions(CallOptions, total=False):
    """The keyword arguments of `ActorMethod.options`. See that method and `start` for details."""

    run_id: str | None
    if_open: IfOpen | None
    in_parents_place: bool | None
    tenant: str | None
    priority: int | None
    tags: Mapping[str, str] | None
    compare_by: str | None
    create: bool | None


class GivenOptions(NamedTuple):
    """The validated options of an `ActorMethod`, except those common to every `Method`.

    The field names appear in pickles. See `as_slots`.
    """

    run_id: str | None = None
    in_parents_place: bool = False
    attributes: Plain[GivenAttributes] | None = None
    """The tenant, the priority and the tags, as plain `GivenAttributes`."""
    compare_by: str | None = None
    create: bool | None = None
    owner: Owner | None = None
    """The owner whose share of capacity the calls use. Only the HTTP router sets this."""
    joins: bool = False
    only_queued: bool = False

    @property
    def is_unordered(self) -> bool:
        """Whether calls and starts may overtake this process's unanswered ones.

        True if there is an `owner`, because such calls come from unrelated clients.
        """
        return self.owner is not None

    def updated(self, options: ActorOptions) -> Self:
        """Return a copy with `options` applied. Raises `InvalidArgument` for an invalid value."""
        changed: dict[str, Any] = {}
        if (run_id := options.get("run_id")) is not None:
            changed["run_id"] = checked_id(run_id)
        if (if_open := options.get("if_open")) is not None:
            if if_open not in get_args(IfOpen):
                raise InvalidArgument(
                    f"if_open must be 'queue', 'join' or 'join_queued', not {if_open!r}"
                )
            changed["joins"] = if_open != "queue"
            changed["only_queued"] = if_open == "join_queued"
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
            changed["attributes"] = given.over(
                fields_of(self.attributes) if self.attributes else NOT_GIVEN
            )
        return self._replace(**changed) if changed else self

    def check_not_for_start(self) -> None:
        """Raise `InvalidArgument` if an option is set that a call or message would ignore."""
        if self.run_id is not None:
            raise InvalidArgument(f"run_id applies only to start: {_START_ADVICE}")
        if self.joins:
            raise InvalidArgument(f"if_open applies only to start: {_START_ADVICE}")
        if self.in_parents_place:
            raise InvalidArgument(
                "in_parents_place applies only to start: call start(…) on this method"
            )
        if self.attributes is not None:
            raise InvalidArgument(f"tenant, priority and tags apply only to start: {_START_ADVICE}")

    def as_slots(self) -> dict[str, Any]:
        """Return the options as they appear in a pickled method, with one slot per option.

        Options at their default value are omitted. This lets a release that does not know an option
        load the method, and keeps the fingerprint of a class that refers to the method stable
        across releases. The only exception is `run_id`, which pickles have always included.
        """
        return {
            slot: value
            for slot, field in _FIELD_BY_SLOT.items()
            if (value := getattr(self, field)) != self._field_defaults[field] or field == "run_id"
        }

    @classmethod
    def take_from(cls, slots: dict[str, Any]) -> Self:
        """Remove the options from `slots` and return them. This is the inverse of `as_slots`."""
        given = {field: slots.pop(slot) for slot, field in _FIELD_BY_SLOT.items() if slot in slots}
        return cls(**given)


NO_OPTIONS: Final = GivenOptions()

# Both the order and the identity of these strings affect the pickled bytes.
_FIELD_BY_SLOT: Final = {sys.intern(f"_{field}"): field for field in sorted(GivenOptions._fields)}


def checked_id(id: object) -> str:
    """Validate and return a run ID. Raises `InvalidArgument` if it is invalid."""
    checked = text("a run id", id)
    if len(checked) > MAX_ID_LENGTH:
        raise InvalidArgument(
            f"the run ID has {len(checked):,} characters, but the limit is {MAX_ID_LENGTH}"
        )
    return checked
