"""Citizens and governments: frozen pydantic models that enforce their invariants."""

from collections.abc import Container, Mapping
from functools import cached_property
from typing import Any, Self

from pydantic import (
    BaseModel,
    ConfigDict,
    Field,
    StrictInt,
    StrictStr,
    ValidationError,
    computed_field,
    model_validator,
)

from paxos_ray.core.errors import InvalidCitizen, InvalidGovernment
from paxos_ray.core.position import Ballot, Position

Cookie = StrictStr | StrictInt
Republic = StrictStr | StrictInt


class _Model(BaseModel):
    """A frozen model that pickles its fields in order, so the bytes are deterministic."""

    model_config = ConfigDict(frozen=True, extra="forbid", defer_build=True)

    def __getstate__(self) -> dict[Any, Any]:
        return {name: self.__dict__[name] for name in type(self).model_fields}

    def __setstate__(self, state: dict[Any, Any]) -> None:
        super().__setstate__(
            {
                "__dict__": state,
                "__pydantic_fields_set__": set(state),
                "__pydantic_extra__": None,
                "__pydantic_private__": None,
            }
        )


class Citizen(_Model):
    """A participant in an island's consensus protocol.

    Attributes:
        id: The citizen's ID, which is unique within the island.
        properties: Application-defined data about the citizen. Empty by default.
        cookie: The incarnation ID, which distinguishes this citizen from an earlier one with the
            same ID.

    Raises:
        InvalidCitizen: A field is missing or invalid.
    """

    id: StrictStr = Field(min_length=1)
    properties: Mapping[str, Any] = Field(default_factory=dict)
    cookie: Cookie

    def __init__(self, **data: Any) -> None:
        try:
            super().__init__(**data)
        except ValidationError as error:
            raise InvalidCitizen(_first_error(error)) from None


class Government(_Model):
    """An island's configuration: its leader, its voters and its other citizens.

    The majority and the minority together are the voters, or `parliament`.

    Attributes:
        position: The log position at which this government takes effect. Always `n/0`.
        majority: The IDs of the voters that must all accept each entry. The first is the leader.
        minority: The IDs of the remaining voters.
        constituents: The IDs of the non-voting citizens.
        acclimated: The IDs of the citizens that have the application state.
        arrived: Maps each citizen's ID to the position of the government that added it.
        citizens: Maps each citizen's ID to its `Citizen`.

    Raises:
        InvalidGovernment: The fields violate an invariant, which the message names.
    """

    position: Position
    majority: tuple[str, ...]
    minority: tuple[str, ...] = ()
    constituents: tuple[str, ...] = ()
    acclimated: tuple[str, ...] = ()
    arrived: Mapping[str, Position]
    citizens: Mapping[str, Citizen]

    def __init__(self, **data: Any) -> None:
        if "promise" in data:  # the field's name up to release 0.2.0
            data.setdefault("position", data["promise"])
            del data["promise"]
        try:
            super().__init__(**data)
        except ValidationError as error:
            raise InvalidGovernment(_first_error(error)) from None

    @model_validator(mode="after")
    def _rules(self) -> Self:
        seated = self.majority + self.minority + self.constituents
        present = set(self.citizens)
        parliament = len(self.majority) + len(self.minority)
        rules = (
            (self.position.entry != 0, f"a government's position is entry 0, not {self.position}"),
            (self.position.government < 1, f"governments are numbered from 1, not {self.position}"),
            (not self.majority, "leader first: the majority is empty, so there is no leader"),
            (
                len(set(seated)) != len(seated),
                f"disjoint seats: a citizen has two seats in {seated}",
            ),
            (
                2 * len(self.majority) <= parliament,
                f"strict majority: {len(self.majority)} of {parliament} voters are too few",
            ),
            (set(seated) != present, "every citizen has one seat, and every seat a citizen"),
            (set(self.arrived) != present, "every seat has arrived: arrivals and citizens differ"),
            (
                len(set(self.arrived.values())) != len(self.arrived),
                "one-to-one arrivals: two citizens arrived in one government",
            ),
            (
                any(arrival > self.position for arrival in self.arrived.values()),
                "every seat has arrived: an arrival lies in the future",
            ),
            (len(set(self.acclimated)) != len(self.acclimated), "acclimated lists a citizen twice"),
            (not set(self.acclimated) <= present, "acclimated names an id that is not a citizen"),
            (
                any(id != citizen.id for id, citizen in self.citizens.items()),
                "citizens maps an id to another id's citizen",
            ),
        )
        for broken, rule in rules:
            if broken:
                raise ValueError(rule)
        return self

    @computed_field(repr=False)  # type: ignore[prop-decorator]
    @property
    def promise(self) -> Position:
        """An alias of `position`."""
        return self.position

    @cached_property
    def number(self) -> int:
        """The government's number, which is the first component of `position`."""
        return self.position.government

    @cached_property
    def leader(self) -> str:
        """The ID of the leader, which is the first member of the majority."""
        return self.majority[0]

    @cached_property
    def ballot(self) -> Ballot:
        """The ballot that this government's leader writes with."""
        return Ballot(self.position.government, self.majority[0])

    @cached_property
    def parliament(self) -> tuple[str, ...]:
        """The voters' IDs: the majority followed by the minority."""
        return self.majority + self.minority

    @cached_property
    def quorum(self) -> int:
        """The smallest number of voters that forms a strict majority."""
        return len(self.parliament) // 2 + 1

    def lists(self, id: str, cookie: Cookie | None) -> bool:
        """Return whether a specific incarnation of a citizen belongs to this government.

        Args:
            id: The citizen's ID.
            cookie: The citizen's incarnation ID.
        """
        citizen = self.citizens.get(id)
        return citizen is not None and citizen.cookie == cookie

    def covered_by(self, electorate: Container[str]) -> bool:
        """Return whether a set of citizens includes a strict majority of the voters.

        Args:
            electorate: The citizens' IDs.
        """
        return sum(member in electorate for member in self.parliament) >= self.quorum


def _first_error(error: ValidationError) -> str:
    detail = error.errors()[0]
    field = ".".join(str(part) for part in detail["loc"])
    message = detail["msg"].removeprefix("Value error, ")
    return f"{field}: {message}" if field else message
