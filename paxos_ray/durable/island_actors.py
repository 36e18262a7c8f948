"""The methods of an island that concern durable actors. Their modules are imported when needed."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from os import PathLike
from typing import TYPE_CHECKING, Any, Protocol

from typing_extensions import TypeVar

from paxos_ray.client.client import Client
from paxos_ray.handles.island_objects import IslandObjects
from paxos_ray.machines.actors.schema.retention_rows import (
    DEFAULT_KEEP_S,
)
from paxos_ray.machines.errors import UnknownObject
from paxos_ray.machines.pickling.code_observers import Observer, observing, on_packed
from paxos_ray.machines.values.checks import Duration, flag, seconds, text
from paxos_ray.wire.errors import InvalidArgument

if TYPE_CHECKING:
    from paxos_ray.durable.actors import Actors
    from paxos_ray.durable.limits import GivenLimits, Limit
    from paxos_ray.durable.source.options import Source
    from paxos_ray.handles.messages import Messages

T = TypeVar("T", default=Any)

_Path = str | PathLike[str]
_Migrate = Callable[[Any], Any]
Migrations = _Migrate | Sequence[_Migrate] | Mapping[str, _Migrate]


class _RemoteClass(Protocol):
    """A class with `@ray.remote`."""

    @property
    def remote(self) -> Callable[..., Any]: ...


class IslandActors(IslandObjects):
    """Returns handles of durable actors, and of all objects."""

    _on_packed: Observer | None = None  # for a test island

    def actors(
        self,
        name: str,
        cls: type[T] | _RemoteClass | None = None,
        *,
        source: bool | Source | None = None,
        hosts: int | None = None,
        ray_options: Mapping[str, Any] | None = None,
        args: Sequence[Any] = (),
        kwargs: Mapping[str, Any] | None = None,
        migrate: Migrations | None = None,
        correction: bool = False,
        downgrade: bool = False,
        adopt_environment: bool = False,
        env_file: _Path | Sequence[_Path] | None = None,
        attempts: int | None = None,
        max_waiting: int | None = None,
        state_bytes: int | None = None,
        cache_bytes: int | None = None,
        idle_s: Duration | None = None,
        drain_s: Duration | None = None,
        turn_timeout_s: Duration | None = None,
        keep_runs_s: Duration | None = None,
        keep_failed_runs_s: Duration | None = None,
        keep_idle_actors_s: Duration | None = None,
        max_runs: float | Limit | None = None,
        limits: Mapping[str, Limit | None] | None = None,
        timeout_s: Duration | None = None,
        progress: bool | None = None,
    ) -> Actors[T]:
        """Deploy the durable actors called `name`: instances of `cls` by key. Their methods run in
        hosts, which are Ray actors, and the island keeps their states. Without `cls`, this only
        finds them.

        ```python
        class Account:
            balance = 0

            def deposit(self, amount):
                self.balance += amount
                return self.balance

        island.actors("accounts", Account)["ann"].deposit(100)
        print(island.actors("accounts")["ann"].deposit(20))  # 120
        ```

        `cls` is an ordinary class, or one with `@ray.remote`. If its code has changed, the hosts
        are replaced one by one. If it was replaced by newer code before, that stays, unless
        `downgrade` is set; it then gets the migrations that it had. The call returns when the
        hosts serve. A setting that is None stays as it is.

        - `source`: True deploys the files of the class's application, which hosts then import. A
          `Source` also says which files, and stays until you pass another. False deploys a pickle.
          By default, source is used if the group has it already, or if `cls` cannot be pickled.
        - `hosts`: their number, at first 2. Passing the same number again does not undo a `scale`.
        - `ray_options`: what each host needs, such as `{"num_gpus": 1}` or a `runtime_env`.
        - `adopt_environment`: gives the hosts this job's `runtime_env`, namespace and output, even
          if the code and `ray_options` are known. Otherwise they keep those that they have.
        - `env_file`: a `.env` file, or a list in which later ones win. The hosts get its variables,
          whose values are not stored, and no host starts without them. They stay through later
          deployments, until one passes `env_file` together with `adopt_environment`. New values
          count like new `ray_options`. This program's own variables are not changed, except by a
          test island or an embedded one, which sets them until it is shut down.
        - `args`, `kwargs`: for the constructor of each actor.
        - `migrate`: a function that changes an actor with the attributes of earlier code. It runs
          once for each existing actor, when that is next loaded. It is known by its name, so pass
          it again or not. Several are a list, or a dict by name, in the order in which they run.
        - `correction`: says that a changed function replaces the migration of its name, for the
          actors that have not had that yet.
        - `attempts`: of a message, before it is dead; at first 10.
        - `max_waiting`: the limit of waiting and dead messages; at first a million.
        - `state_bytes`: the limit of an actor's pickled state; at first 1 MiB, at most 8.
        - `cache_bytes`, `idle_s`: actors leave a host's memory when they take more than this, at
          first 256 MiB, or were idle for this time, at first five minutes.
        - `drain_s`: how long after its start a turn is waited for when its host is replaced; at
          first ten minutes. A longer one runs again in the next host.
        - `turn_timeout_s`: a turn that takes longer is cancelled; at first `math.inf`. For a
          workflow, this time begins anew after each large value that it reads or stores.
        - `keep_runs_s`: how long a run of a workflow is kept after it has completed or was
          cancelled; at first a day, and at least 10 s. A change applies to all runs that are kept.
        - `keep_failed_runs_s`: the same for a failed run, from its last failure on; at first
          `math.inf`. It stays longer while its parent or its `on_failure` handler may retry it.
        - `keep_idle_actors_s`: an actor that has had no call, query, message or run for this time
          is deleted; at first `math.inf`, and at least 10 s. A new time counts from the change on.
        - `max_runs`: the most runs that have begun and not ended; at first `math.inf`: no limit.
          A `Limit` can also bound their rate, and the runs of each tenant.
        - `limits`: a `Limit` for each name that steps use, at most 100. Those that are not named
          stay. None removes a limit, and the steps that wait for it then raise `InvalidArgument`.
        - `timeout_s`, `progress`: as for `Actors.scale`.

        On an embedded island, the hosts are threads that run `cls` itself, and `downgrade` is
        always set. A group has no hosts until its class is passed, or until it is used.

        `max_runs` and `limits` replace no host, and can also be changed without `cls`. Passing the
        earlier values with `cls` again does not undo such a change.

        The three `keep_` times can be changed without `cls` in the same way, also on a held island.
        Only a new, finite `keep_idle_actors_s` then replaces the hosts, which the call does not
        wait for. With `cls`, a shorter time applies once a host has started with this deployment.
        The times stay through later deployments and a `downgrade`. A warning names each that is
        shorter than the one passed with `cls`, or else than its default.

        New values of `drain_s` and `turn_timeout_s` apply only to new hosts. `math.inf` removes
        either limit.

        From source, each change of a file is new code. By value, a change of only an annotation, a
        class's docstring or a field's `metadata` is not, but another handle of a Ray actor in
        `args` or in a global variable is. If two programs deploy the same class but differ in
        unrelated classes, each replaces the hosts only once. A deployed class that a method imports
        in its body is the same class that states and arguments use, but `importlib.import_module`
        gives a second copy.

        An idle actor is deleted up to a tenth of `keep_idle_actors_s` late, and never while it has
        a timer, a waiting or dead message, or a run that is open or has failed. Such an actor is
        looked at again after the same time. Its other runs stay for their `keep_runs_s`. `inspect`
        and `keys` are no use of an actor, and neither is reading its runs. The time begins anew
        when a restored island is released, and when hosts of an earlier release have had the actor.
        After an outage of its host, no actor is deleted for as long as that has lasted, but at most
        for `keep_idle_actors_s`.
        Neither that time nor `keep_failed_runs_s` passes while the island is down, but failed runs
        do age while it is held. Hosts record the uses in the log, so with `keep_idle_actors_s`, an
        actor's first query in a while takes as long as a write.

        After a change of Python's minor version, the states are kept, but no host of a pickled
        class starts until you pass it again, with the migrations that actors still need.

        `max_runs` also counts runs that sleep, wait for a signal, or are paused. The actor of a
        queued run is created at once, and its later calls wait behind the run, except for queries.
        If a step waits for a run of its own group, that run begins beyond `max_runs`, or parents
        would wait for ever. So does a child that is started with `in_parents_place`. To limit
        children exactly, put them into another group.

        If only the constants or functions that a known migration uses have changed, its stored
        version stays, with a warning. A migration that is added without new code also runs for the
        actors that this code has created, with a warning.

        Some queries cannot store a migration, such as those beside an open run. They share one
        migrated copy in the host's memory. The migration runs again if the run changes the actor,
        or if the host drops that copy. A host makes its first such copies twice, and warns if they
        differ.

        Hosts report a call that changes a class attribute or a default argument; from source, only
        those of the actor's own class. Hosts that run a pickled class also warn if a global list,
        dict or set changes, or a global variable is assigned. One that begins as None or `{}`
        counts as a cache.

        `downgrade` brings back any known code, older or newer. The migrations which that code did
        not have are withdrawn, and each state remembers the migrations that it has had. Code that
        was never deployed inherits the migrations of the current code. A withdrawn migration comes
        back when it is passed again, together with the migrations before it. A warning names those
        that stay withdrawn.

        Raises `InvalidClass`, also if a host cannot load the class; `MigrationChanged`,
        `InvalidArgument`, `InvalidArguments`, `TooLarge`, `WrongKind`, `UnknownObject`,
        `UpgradeNeeded`, `IslandHeld`, `TimedOut`."""
        from paxos_ray.durable.limits import GivenLimits

        name = text("the name of actors", name)
        limit_s = None if timeout_s is None else seconds("timeout_s", timeout_s)
        settings = {
            "hosts": hosts,
            "ray_options": ray_options,
            "attempts": attempts,
            "max_waiting": max_waiting,
            "state_bytes": state_bytes,
            "cache_bytes": cache_bytes,
            "idle_s": idle_s,
            "drain_s": drain_s,
            "turn_timeout_s": turn_timeout_s,
            "keep_runs_s": keep_runs_s,
            "keep_failed_runs_s": keep_failed_runs_s,
            "keep_idle_actors_s": keep_idle_actors_s,
        }
        if not isinstance(args, list | tuple) or not isinstance(kwargs or {}, Mapping):
            raise InvalidArgument("args must be a tuple or a list, and kwargs a dict")
        given = GivenLimits.checked(max_runs, limits)
        if cls is not None:
            from paxos_ray.durable.code.migrations import Given
            from paxos_ray.durable.deploy.deploying import deploy
            from paxos_ray.durable.deploy.env_files import checked_paths, read_variables
            from paxos_ray.durable.deploy.plans import Wanted

            downgrade = flag("downgrade", downgrade)
            migrations = Given.checked(migrate, flag("correction", correction), downgrade)
            adopt = flag("adopt_environment", adopt_environment)
            wanted = Wanted(
                cls, args, kwargs or {}, migrations, downgrade, adopt, settings, given, source
            )
            if env_file is not None:
                wanted = wanted._replace(variables=read_variables(checked_paths(env_file), {}))
            with observing(on_packed, self._on_packed):
                return deploy(self._client, name, wanted, limit_s, progress)
        passed = {setting: value for setting, value in settings.items() if value is not None}
        needs_class = args or kwargs or migrate or adopt_environment or source is not None
        if needs_class or env_file is not None or passed.keys() - DEFAULT_KEEP_S.keys():
            raise InvalidArgument("settings need the class; to change only the hosts, use scale")
        return self._find(name, passed, given)

    @property
    def messages(self) -> Messages:
        """The waiting and dead messages to objects. Those to durable actors are with their
        group."""
        from paxos_ray.handles.messages import Messages

        return Messages(self._client)

    def _find(
        self, name: str, retention: Mapping[str, Any], limits: GivenLimits | None
    ) -> Actors[Any]:
        """`actors` without a class. It can still change the times of `retention` and the `limits`,
        since the store keeps these apart from the deployment."""
        from paxos_ray.durable.calling.descriptions import about
        from paxos_ray.handles.messages import TIMEOUT_S

        try:
            about(self._client, name, fresh=True)
        except UnknownObject:
            raise UnknownObject(
                f"there are no durable actors named {name!r}: pass their class to deploy them"
            ) from None
        if retention:
            self._set_retention(name, retention)
        if limits is not None:
            operation = limits.operation(self._client, name, is_declared=False)
            self._client.write(operation).result(TIMEOUT_S)
        return self._actors(name)

    def _set_retention(self, name: str, times: Mapping[str, Any]) -> None:
        from paxos_ray.durable.calling.port import call_store
        from paxos_ray.durable.deploy.settings import checked_settings
        from paxos_ray.handles.messages import TIMEOUT_S
        from paxos_ray.machines.actors.calls import Store, change_of

        operation = change_of(name, Store.set_retention, checked_settings(times))
        call_store(self._client, operation, TIMEOUT_S)
        self._client.link.hosts.supervise()

    def _actors(self, name: str) -> Actors[Any]:
        from paxos_ray.durable.actors import Actors

        return Actors(self._client, name)


class HostIsland(IslandActors):
    """The island as the methods of durable actors see it: `context().island`."""

    def __init__(self, client: Client) -> None:
        self.name = client.island
        self._client = client

    def __reduce__(self) -> tuple[Any, ...]:
        return HostIsland, (self._client,)

    if not TYPE_CHECKING:  # type checkers see the options of the base class

        def actors(self, name: str, cls: Any = None, **options: Any) -> Actors[Any]:
            """See `IslandActors.actors`. Methods often find actors, so that asks nobody here."""
            if cls is None and not options:
                return self._actors(text("the name of actors", name))
            return super().actors(name, cls, **options)
