"""The fields of a deployment of durable actors: their code and settings.

A deployment is a dict of plain values, so that the store needs none of the code, and so that a
program keeps the fields that only a later release knows. `deployment` makes them.
"""

from __future__ import annotations

import pickle
from typing import NamedTuple, TypedDict

from paxos_ray.machines.classes.call_digest import Parameters
from paxos_ray.machines.pickling.by_value import Key
from paxos_ray.machines.pickling.layouts import Layout
from paxos_ray.machines.standard.actor_rows import named
from paxos_ray.machines.values.paged_snapshot import Fields

_Named = TypedDict("_Named", {"class": str})
_Digests = TypedDict("_Digests", {"migration digests": list[str]})  # for the store's summary


class Description(_Named):
    """What callers need to know of the class. `methods` says of each whether it is a query."""

    methods: dict[str, bool]
    parameters: dict[str, list[str]]
    signatures: dict[str, Parameters]


class Code(Description):
    """The pickles of the class and of its constructor's `arguments`. `python` has compiled them,
    and `fingerprint` is their digest."""

    code: bytes
    companions: list[tuple[str, str, bytes]]  # see `companions_of`
    names: list[Key]  # of the classes in `code`, in full; their pickles only have the last part
    arguments: bytes
    python: str
    fingerprint: str


class Settings(TypedDict):
    """See `Island.actors`. `ray_options` are pickled, so they are compared by `ray_digest`."""

    attempts: int
    state_bytes: int
    cache_bytes: int
    idle_s: float
    max_waiting: int
    ray_options: bytes
    ray_digest: str


class Layouts(_Named):
    """What is needed to read a state without its code: see `layouts_of`."""

    layouts: list[Fields]


class Deployment(Code, Settings, Layouts, _Digests):
    """Code and settings, with all that is remembered of earlier ones."""

    generation: int
    """Counts the deployments. Each state is stored with the one that has written it."""
    former: dict[str, int]
    """The fingerprints of earlier code, and the digests of migrations that were corrected, each
    with the generation that has replaced it."""
    modules: list[str]
    """The names that the modules of its classes have had in any program."""
    migrations: list[Fields]  # of `Migration`
    withdrawn: list[Fields]  # of `Withdrawal`


class _Identity(TypedDict):
    """What the store adds to the fields that are read: see `ActorHosts`."""

    version: int
    id: str


class About(Description, _Identity):
    """The description, as it is read from the store."""


class Deployed(Deployment, _Identity):
    """The whole deployment, as it is read from the store."""


class Migration(NamedTuple):
    """A pickled function for the states of generations below `since`. `python` has compiled it."""

    since: int
    name: str
    digest: str
    python: str
    packed: bytes


class Withdrawal(NamedTuple):
    """A migration that was withdrawn by going back to earlier code. The states of the generations
    from `since` on and below `until` have had it."""

    digest: str
    since: int
    until: int


class LayoutChange(NamedTuple):
    """A generation in which the fields of a class have changed, and a pickle of all layouts."""

    since: int
    packed: bytes

    @classmethod
    def of(cls, since: int, layouts: dict[Key, Layout]) -> LayoutChange:
        """The change to these layouts."""
        return cls(since, pickle.dumps({key: tuple(each) for key, each in layouts.items()}, 5))

    def unpack(self) -> dict[Key, Layout]:
        """The inverse of `of`."""
        return {key: Layout(*fields) for key, fields in pickle.loads(self.packed).items()}


def layouts_of(deployment: Layouts) -> list[LayoutChange]:
    """The layouts of a deployment's classes, the earliest first."""
    return named(LayoutChange, deployment["layouts"])
