"""The fields of a durable actor deployment, which hold its code and settings.

A deployment is a dict of plain values. This way the store never has to load the code, and a program
preserves fields that only a later release understands. `code.deployment` builds deployments.
"""

import pickle
from collections.abc import Collection, Mapping, Sequence
from io import BytesIO
from typing import Any, Final, NamedTuple, NotRequired, TypedDict

from paxos_ray.machines.actors.schema.rows import Plain, named
from paxos_ray.machines.classes.call_digest import Parameters
from paxos_ray.machines.user_code.applications import Key
from paxos_ray.machines.user_code.layouts import Layout
from paxos_ray.machines.values.checks import flag
from paxos_ray.machines.values.paged_snapshot import Fields
from paxos_ray.wire.errors import InvalidArgument

_Named = TypedDict("_Named", {"class": str})
_Migrations = TypedDict(
    "_Migrations",
    {
        "migration digests": list[str],  # active migrations only, for the store's summary
        # These two are present once a migration has been withdrawn (since 0.8).
        "withdrawn migrations": NotRequired[list["Plain[Withdrawn]"]],
        "migration order": NotRequired[list[str]],  # all digests, including withdrawn ones
    },
)
_Versions = TypedDict(
    "_Versions",
    {
        # These two are missing before 0.8, and stale if an older release deployed code later.
        "parts by version": "dict[str, Parts]",
        "related to": str,  # the version that `related`, `imports` and `parts` describe
        # The `INSTALLED_PART` of each version that a release before 0.14 deployed without one.
        "installed": "dict[str, Parts]",
        "guarded code": list[str],  # the versions whose class attributes are guarded (since 0.19)
        "field types": bytes,  # see `FieldTypes` (since 0.19)
        "selections": "list[list[list[str]]]",  # the `include` and `exclude` of the latest sources
    },
    total=False,
)

Parts = dict[str, str]
"""Digests of code that the fingerprint does not cover, by name. See `code.versions`.

For code that may be unrelated, the digest is part of the name instead. Such code is deployed once
and never makes a program outdated.
"""

INSTALLED_PART: Final = "installed:package "
"""The prefix that, followed by an installed application's name, keys the digest of its files."""


class HostSettings(NamedTuple):
    """The group settings that affect its hosts. See `Island.actors`."""

    attempts: int = 10
    state_bytes: int = 1 << 20
    cache_bytes: int = 256 << 20
    idle_s: float = 300.0
    drain_s: float = 600.0
    turn_timeout_s: float = float("inf")
    keep_idle_actors_s: float = float("inf")


class ExplicitCreation:
    """The only constructor argument of a group with `auto_create=False`.

    As an argument, the option is part of the code's fingerprint and is replaced along with the
    code. Hosts of earlier releases cannot unpickle it, so they construct no actor either.
    """


def is_explicit(args: Sequence[Any]) -> bool:
    """Return whether a group with these constructor arguments has `auto_create=False`."""
    return len(args) == 1 and args[0] is ExplicitCreation


def group_arguments(args: Any, kwargs: Any, auto_create: object) -> Sequence[Any]:
    """Validate a group's constructor options and return the `args` to deploy."""
    if not isinstance(args, list | tuple) or not isinstance(kwargs or {}, Mapping):
        raise InvalidArgument("args must be a tuple or a list, and kwargs a dict")
    if flag("auto_create", auto_create):
        return args
    if args or kwargs:
        raise InvalidArgument(
            "a group that does not create actors automatically has no use for constructor "
            "arguments: pass them to create"
        )
    return (ExplicitCreation,)


class Description(_Named):
    """The information that callers need about the class.

    `methods` maps each method's name to whether it is a query. `fingerprint` is the digest of the
    code.
    """

    methods: dict[str, bool]
    parameters: dict[str, list[str]]
    signatures: dict[str, Parameters]
    fingerprint: str
    concurrent: NotRequired[list[str] | None]  # methods marked `query(waits=False)`
    workflows: NotRequired[list[str]]  # methods marked as workflows (since 0.9)
    shapes: NotRequired[dict[str, dict[str, Fields]] | None]
    """Each method's `CallShape`, keyed by code fingerprint.

    The key is needed because 0.7 and earlier left this field in place when deploying other code.
    """
    source: NotRequired[dict[str, Fields] | None]
    """The `SourceRecord` of code deployed from source, keyed by fingerprint. See `source_of`."""
    unshared_models: NotRequired[dict[str, list[str]]]
    """Unshared source modules that define database models, keyed by fingerprint (since 0.16)."""
    on_failure: NotRequired[dict[str, dict[str, str]]]
    """The workflows' failure handlers, keyed by fingerprint.

    The field is kept when code without handlers is deployed.
    """


class Code(Description):
    """The pickled class and constructor `arguments`, compiled by the version in `python`."""

    code: bytes  # the class, followed since 0.8 by the classes in use; see `pack_for_hosts`
    companions: list[tuple[str, str, bytes]]  # see `companion_classes`
    related: list[tuple[str, str, bytes]]  # see `Reach`; states embed these classes' code
    imports: list[str]  # see `late_modules`
    parts: Parts
    outlines: list[str]  # see `Reach.outline`; a deployment lists earlier code's first
    names: list[Key]  # full names of the classes in `code`; pickles keep only the last part
    arguments: bytes
    python: str
    ray_actors: NotRequired[list[bytes]]
    """The IDs of the Ray actors whose handles appear in the pickles (since 0.8).

    They are excluded from the fingerprint, so that an old program with a new handle does not look
    like new code.
    """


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
    """The information needed to read a state without its code. See `layouts_of`."""

    layouts: list[Plain[LayoutChange]]


class Deployment(Code, Settings, Layouts, _Versions, _Migrations):
    """Code and settings, plus the retained history of earlier deployments."""

    generation: int
    """The deployment counter. Each stored state records the generation that wrote it."""
    former: dict[str, int]
    """Maps each earlier code fingerprint or migration digest to the generation that replaced it."""
    modules: list[str]
    """Every name that the classes' modules have had in any program."""
    former_packages: NotRequired[list[str]]
    """The top-level packages and modules that were ever removed from the application's files."""
    migrations: list[Plain[Migration]]
    withdrawn: list[Plain[Withdrawal]]
    environment: NotRequired[Fields | None]  # see `environment_of`
    required_variables: NotRequired[dict[str, list[str]]]  # see `required_variables_of`


class _Identity(TypedDict):
    """Fields that the store adds to every read. See `ActorHosts`."""

    version: int
    id: str


class About(Description, _Identity):
    """A description as read from the store."""


class Deployed(Deployment, _Identity):
    """A full deployment as read from the store."""

    is_earlier: NotRequired[bool]
    """Set by a host on a replaced deployment that it uses for pinned runs."""
    has_newer_code: NotRequired[bool]
    """Whether the current deployment's fingerprint differs. Set by a host with `is_earlier`."""
    guards_imports: NotRequired[bool]
    """Set by a host for a detached step's process if the run has an `ImportGuard`."""
    tenant: NotRequired[str]
    """The tenant of a detached step's run, for the log records of its process."""
    refusals: NotRequired[frozenset[str]]
    """A detached step's `Step.refusals`."""
    called_ms: NotRequired[int]
    """A detached step's `Step.called_ms`, after its first attempt."""
    trace_header: NotRequired[str]
    """The span of a detached step if its run is traced. See `tracing.to_header`."""


ANY_PYTHON: Final = "any"
"""The `python` value for a migration that contains no bytecode. See `code.text_packing`."""


class Migration(NamedTuple):
    """A pickled migration function that is active from generation `since` onward.

    `python` is the Python version that compiled it.
    """

    since: int
    name: str
    digest: str
    python: str
    packed: bytes


class Withdrawal(NamedTuple):
    """The range of generations, [`since`, `until`), in which a withdrawn migration was active.

    Generation `until` rolled back to code without the migration.
    """

    digest: str
    since: int
    until: int


class Withdrawn(NamedTuple):
    """A `migration` that is no longer active, and whether it failed for any actor."""

    digest: str
    has_failed: bool
    migration: Fields


HiddenFields = dict[Key, tuple[str, ...]]


class LayoutChange(NamedTuple):
    """A generation in which a class's fields changed, with a pickle of all layouts.

    If any class has `hidden_fields`, they follow in a second pickle, which earlier releases ignore.
    """

    since: int
    packed: bytes

    @classmethod
    def of(cls, since: int, layouts: dict[Key, Layout], hidden: HiddenFields) -> LayoutChange:
        """Build a change from the new layouts and hidden fields."""
        fields = {key: tuple(layout) for key, layout in layouts.items()}
        return cls(since, pickle.dumps(fields, 5) + (pickle.dumps(hidden, 5) if hidden else b""))

    def unpack(self) -> dict[Key, Layout]:
        """Return the layouts, keyed by class."""
        return {key: Layout(*fields) for key, fields in pickle.loads(self.packed).items()}

    def hidden(self) -> HiddenFields:
        """Return the hidden fields, keyed by class."""
        file = BytesIO(self.packed)
        pickle.load(file)
        rest = file.read()
        return pickle.loads(rest) if rest else {}


def active_in(deployment: Deployment, generation: int) -> set[str]:
    """Return the digests of the migrations that were active in a generation."""
    withdrawals = named(Withdrawal, deployment["withdrawn"])
    migrations = named(Migration, deployment["migrations"])
    withdrawn = {each.digest for each in withdrawals if each.since <= generation < each.until}
    return withdrawn | {each.digest for each in migrations if each.since <= generation}


class EnvironmentRecord(NamedTuple):
    """Identifies the environment that a group's hosts run in.

    The record holds no values. It holds no digests of them either, because values can often be
    guessed.

    Attributes:
        starter: The ID of the starter that holds the environment.
        parts: The names of the environment's parts.
        own: The parts that differed from the launcher's.
    """

    starter: str
    parts: list[str]
    own: list[str]

    def lost_with(self, launcher: Collection[str]) -> list[str]:
        """Return the parts that hosts would lose in a launcher environment with these parts."""
        return [name for name in self.parts if name in self.own or name not in launcher]


def environment_of(deployment: Mapping[str, Any]) -> EnvironmentRecord | None:
    """Return the environment of a deployment's hosts, or None if they use the launcher's."""
    fields = deployment.get("environment")
    return None if fields is None else EnvironmentRecord._make(fields)


def required_variables_of(deployment: Mapping[str, Any]) -> list[str]:
    """Return the sorted names of the variables that a deployment's hosts need to start."""
    names: list[str] = (deployment.get("required_variables") or {}).get(_starter_of(deployment), [])
    return names


def requiring(deployment: Deployment, names: Collection[str]) -> Deployment:
    """Return a copy of the deployment for which `required_variables_of` returns `names`.

    The names are keyed by starter, because 0.14 and earlier leave the field in place when they
    change the hosts' environment.
    """
    changed = deployment.copy()
    changed.pop("required_variables", None)
    if names:
        changed["required_variables"] = {_starter_of(deployment): sorted(names)}
    return changed


def _starter_of(deployment: Mapping[str, Any]) -> str:
    record = environment_of(deployment)
    return "" if record is None else record.starter


class SourceRecord(NamedTuple):
    """Identifies a deployment's source files and the location of its class in them."""

    digest: str
    """The digest of all file names and contents, which is also the files' key in the store."""
    packages: list[str]
    """The names of the top-level packages and modules among the files."""
    module: str
    qualname: str
    include: list[str]
    exclude: list[str]
    shared: list[str]

    def shares(self, module: str) -> bool:
        """Return whether the module is shared, either directly or through its package."""
        return any(f"{module}.".startswith(f"{each}.") for each in self.shared)


def source_of(deployment: Mapping[str, Any]) -> SourceRecord | None:
    """Return a deployment's or description's source record, or None if its code is pickled."""
    fields = (deployment.get("source") or {}).get(deployment["fingerprint"])
    return None if fields is None else SourceRecord._make(fields)


def imports_of(deployment: Deployment) -> list[str]:
    """Return the user modules that a deployment's functions import in their bodies."""
    return deployment["imports"] if has_related(deployment) else []


def has_related(deployment: Deployment) -> bool:
    """Return whether `related` and `imports` describe the current code.

    Releases before 0.8 did not write these fields, and left any earlier values in place.
    """
    return deployment.get("related to") == deployment["fingerprint"]


def is_guarded(deployment: Deployment) -> bool:
    """Return whether a turn that changes a class attribute of a deployment's code must fail."""
    return deployment["fingerprint"] in deployment.get("guarded code", ())


def layouts_of(deployment: Layouts) -> list[LayoutChange]:
    """Return the layouts of a deployment's classes, oldest first."""
    return named(LayoutChange, deployment["layouts"])
