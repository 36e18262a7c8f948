"""The fields of a deployment of durable actors: their code and settings.

A deployment is a dict of plain values, so that the store needs none of the code, and so that a
program keeps the fields that only a later release knows. `code.deployment` makes them.
"""

from __future__ import annotations

import pickle
from collections.abc import Collection, Mapping
from io import BytesIO
from typing import Any, Final, NamedTuple, NotRequired, TypedDict

from paxos_ray.machines.actors.schema.rows import named
from paxos_ray.machines.classes.call_digest import Parameters
from paxos_ray.machines.pickling.by_value import Key
from paxos_ray.machines.pickling.layouts import Layout
from paxos_ray.machines.values.paged_snapshot import Fields

_Named = TypedDict("_Named", {"class": str})
_Migrations = TypedDict(
    "_Migrations",
    {
        "migration digests": list[str],  # of the active ones, for the store's summary
        # These two exist once a migration was withdrawn, from release 0.8 on.
        "withdrawn migrations": NotRequired[list[Fields]],  # of `Withdrawn`
        "migration order": NotRequired[list[str]],  # the digests of all, withdrawn ones too
    },
)
_Versions = TypedDict(
    "_Versions",
    {
        # Both are missing before release 0.8, and outdated once an earlier one has deployed code.
        "parts by version": "dict[str, Parts]",
        "related to": str,  # the version that `related`, `imports` and `parts` are of
        # The `INSTALLED_PART` of each version that a release before 0.14 has deployed without it.
        "installed": "dict[str, Parts]",
        "selections": "list[list[list[str]]]",  # the `include` and `exclude` of the latest sources
    },
    total=False,
)

Parts = dict[str, str]
"""The digests of code that the fingerprint does not cover, by name: see `code.versions`. Code that
may be unrelated has its digest in its name instead. So it is deployed once, and outdates no
program."""

INSTALLED_PART: Final = "installed:package "
"""With the name of an installed application, the part that has the digest of its files."""


class HostSettings(NamedTuple):
    """The settings of a group of actors that concern its hosts: see `Island.actors`."""

    attempts: int = 10
    state_bytes: int = 1 << 20
    cache_bytes: int = 256 << 20
    idle_s: float = 300.0
    drain_s: float = 600.0
    turn_timeout_s: float = float("inf")
    keep_idle_actors_s: float = float("inf")


class Description(_Named):
    """What callers need to know of the class. `methods` says of each whether it is a query.
    `fingerprint` is the digest of the code."""

    methods: dict[str, bool]
    parameters: dict[str, list[str]]
    signatures: dict[str, Parameters]
    fingerprint: str
    concurrent: NotRequired[list[str] | None]  # the methods that have `query(waits=False)`
    workflows: NotRequired[list[str]]  # the methods with that mark, from release 0.9 on
    shapes: NotRequired[dict[str, dict[str, Fields]] | None]
    """The `CallShape` of each method, under the fingerprint of their code: a program of 0.7 or
    earlier keeps this field when it deploys other code."""
    source: NotRequired[dict[str, Fields] | None]
    """The `SourceRecord` of code that is deployed from source, likewise: see `source_of`."""
    unshared_models: NotRequired[dict[str, list[str]]]
    """The source modules with database models that are not shared, under the fingerprint of their
    code; from release 0.16 on."""
    on_failure: NotRequired[dict[str, dict[str, str]]]
    """The handler of each workflow that has one, under the fingerprint of their code. The field
    stays when code without handlers is deployed."""


class Code(Description):
    """The pickles of the class and of its constructor's `arguments`. `python` has compiled them."""

    code: bytes  # the class, and from release 0.8 on those in use after it: see `pack_for_hosts`
    companions: list[tuple[str, str, bytes]]  # see `companion_classes`
    related: list[tuple[str, str, bytes]]  # see `Reach`; states have them with their code
    imports: list[str]  # see `late_modules`
    parts: Parts
    outlines: list[str]  # see `Reach.outline`; in a deployment, those of earlier code come first
    names: list[Key]  # of the classes in `code`, in full; their pickles only have the last part
    arguments: bytes
    python: str
    ray_actors: NotRequired[list[bytes]]
    """The ids of the Ray actors whose handles the pickles have; missing before release 0.8. They
    are not in the fingerprint, or an old program with a new handle would seem to be new code."""


class Settings(TypedDict):
    """See `Island.actors`. `ray_options` are pickled, so they are compared by `ray_digest`."""

    attempts: int
    state_bytes: int
    cache_bytes: int
    idle_s: float
    drain_s: NotRequired[float]
    turn_timeout_s: NotRequired[float]
    keep_runs_s: NotRequired[float]
    keep_failed_runs_s: NotRequired[float]
    keep_idle_actors_s: NotRequired[float]
    max_waiting: int
    ray_options: bytes
    ray_digest: str


class Layouts(_Named):
    """What is needed to read a state without its code: see `layouts_of`."""

    layouts: list[Fields]


class Deployment(Code, Settings, Layouts, _Versions, _Migrations):
    """Code and settings, with all that is remembered of earlier ones."""

    generation: int
    """Counts the deployments. Each state is stored with the one that has written it."""
    former: dict[str, int]
    """The fingerprints of earlier code, and the digests of other versions of migrations, each
    with the generation that has replaced it."""
    modules: list[str]
    """The names that the modules of its classes have had in any program."""
    former_packages: NotRequired[list[str]]
    """The top-level packages and modules that have ever left its application's files."""
    migrations: list[Fields]  # of `Migration`
    withdrawn: list[Fields]  # of `Withdrawal`
    environment: NotRequired[Fields | None]  # see `environment_of`
    required_variables: NotRequired[dict[str, list[str]]]  # see `required_variables_of`


class _Identity(TypedDict):
    """What the store adds to the fields that are read: see `ActorHosts`."""

    version: int
    id: str


class About(Description, _Identity):
    """The description, as it is read from the store."""


class Deployed(Deployment, _Identity):
    """The whole deployment, as it is read from the store."""

    is_earlier: NotRequired[bool]
    """A host adds it to one that was replaced, for the runs that are pinned to it."""
    has_newer_code: NotRequired[bool]
    """A host adds it with `is_earlier`: whether the current deployment has another fingerprint."""
    guards_imports: NotRequired[bool]
    """A host adds it for the process of a detached step whose run has an `ImportGuard`."""
    tenant: NotRequired[str]
    """The tenant of a detached step's run, for the log records of its process."""
    trace_header: NotRequired[str]
    """The span of a detached step if its run is traced: see `tracing.to_header`."""


ANY_PYTHON: Final = "any"
"""The `python` of a migration that has no bytecode: see `code.text_packing`."""


class Migration(NamedTuple):
    """A pickled function that is active from the generation `since` on. `python` has compiled
    it."""

    since: int
    name: str
    digest: str
    python: str
    packed: bytes


class Withdrawal(NamedTuple):
    """A migration was active in the generations from `since` on and below `until`, which went back
    to code without it."""

    digest: str
    since: int
    until: int


class Withdrawn(NamedTuple):
    """A `migration` that is not active now, and whether it had failed for some actor."""

    digest: str
    has_failed: bool
    migration: Fields


HiddenFields = dict[Key, tuple[str, ...]]


class LayoutChange(NamedTuple):
    """A generation in which the fields of a class have changed, and a pickle of all layouts.
    If any class has `hidden_fields`, a pickle of those follows, which earlier releases ignore."""

    since: int
    packed: bytes

    @classmethod
    def of(cls, since: int, layouts: dict[Key, Layout], hidden: HiddenFields) -> LayoutChange:
        """The change to these layouts and hidden fields."""
        fields = {key: tuple(layout) for key, layout in layouts.items()}
        return cls(since, pickle.dumps(fields, 5) + (pickle.dumps(hidden, 5) if hidden else b""))

    def unpack(self) -> dict[Key, Layout]:
        """The layouts by their class."""
        return {key: Layout(*fields) for key, fields in pickle.loads(self.packed).items()}

    def hidden(self) -> HiddenFields:
        """The hidden fields by their class."""
        file = BytesIO(self.packed)
        pickle.load(file)
        rest = file.read()
        return pickle.loads(rest) if rest else {}


def active_in(deployment: Deployment, generation: int) -> set[str]:
    """The digests of the migrations that were active in a generation."""
    withdrawals = named(Withdrawal, deployment["withdrawn"])
    migrations = named(Migration, deployment["migrations"])
    withdrawn = {each.digest for each in withdrawals if each.since <= generation < each.until}
    return withdrawn | {each.digest for each in migrations if each.since <= generation}


class EnvironmentRecord(NamedTuple):
    """The id of the `starter` that has the environment of the hosts, and the names of its `parts`.
    The `own` ones differed from the launcher's. It has no values, and no digests of them either,
    since values can often be guessed."""

    starter: str
    parts: list[str]
    own: list[str]

    def lost_with(self, launcher: Collection[str]) -> list[str]:
        """The parts that hosts lack in the environment of a launcher that has these."""
        return [name for name in self.parts if name in self.own or name not in launcher]


def environment_of(deployment: Mapping[str, Any]) -> EnvironmentRecord | None:
    """The environment of a deployment's hosts; None if it is the launcher's."""
    fields = deployment.get("environment")
    return None if fields is None else EnvironmentRecord._make(fields)


def required_variables_of(deployment: Mapping[str, Any]) -> list[str]:
    """The sorted names of the variables without which no host of a deployment may start."""
    names: list[str] = (deployment.get("required_variables") or {}).get(_starter_of(deployment), [])
    return names


def requiring(deployment: Deployment, names: Collection[str]) -> Deployment:
    """The deployment with these `required_variables_of`. They are stored under its starter: a
    program of 0.14 or earlier keeps the field when it gives the hosts another environment."""
    changed = deployment.copy()
    changed.pop("required_variables", None)
    if names:
        changed["required_variables"] = {_starter_of(deployment): sorted(names)}
    return changed


def _starter_of(deployment: Mapping[str, Any]) -> str:
    record = environment_of(deployment)
    return "" if record is None else record.starter


class SourceRecord(NamedTuple):
    """The files of a deployment, and where its class is in them."""

    digest: str
    """The digest of the names and the contents of all files. The store has them under it."""
    packages: list[str]
    """The names of the top-level packages and modules among the files."""
    module: str
    qualname: str
    include: list[str]
    exclude: list[str]
    shared: list[str]

    def shares(self, module: str) -> bool:
        """Whether the module of this name is shared, alone or with its package."""
        return any(f"{module}.".startswith(f"{each}.") for each in self.shared)


def source_of(deployment: Mapping[str, Any]) -> SourceRecord | None:
    """The files of a deployment or a description; None if its code is pickled."""
    fields = (deployment.get("source") or {}).get(deployment["fingerprint"])
    return None if fields is None else SourceRecord._make(fields)


def imports_of(deployment: Deployment) -> list[str]:
    """The user's modules that a deployment's functions import in their bodies."""
    return deployment["imports"] if has_related(deployment) else []


def has_related(deployment: Deployment) -> bool:
    """A release before 0.8 writes no `related` and `imports`, or leaves those of earlier code."""
    return deployment.get("related to") == deployment["fingerprint"]


def layouts_of(deployment: Layouts) -> list[LayoutChange]:
    """The layouts of a deployment's classes, the earliest first."""
    return named(LayoutChange, deployment["layouts"])
