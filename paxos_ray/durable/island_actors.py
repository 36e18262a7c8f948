"""The island methods for durable actors. Their modules are imported lazily."""

from collections.abc import Callable, Mapping, Sequence
from os import PathLike
from typing import TYPE_CHECKING, Any, Protocol

from paxos_ray.client.client import Client
from paxos_ray.handles.island_objects import IslandObjects
from paxos_ray.machines.actors.schema.retention_rows import (
    DEFAULT_KEEP_S,
)
from paxos_ray.machines.errors import UnknownObject
from paxos_ray.machines.user_code.reducer import Observer, on_packed
from paxos_ray.machines.values.checks import Duration, flag, seconds, text
from paxos_ray.wire.errors import InvalidArgument

if TYPE_CHECKING:
    from paxos_ray.durable.actors import Actors
    from paxos_ray.durable.limits import GivenLimits, Limit
    from paxos_ray.durable.source.options import Source
    from paxos_ray.handles.messages import Messages


_Path = str | PathLike[str]
_Migrate = Callable[[Any], Any]
Migrations = _Migrate | Sequence[_Migrate] | Mapping[str, _Migrate]


class _RemoteClass(Protocol):
    """A class with `@ray.remote`."""

    @property
    def remote(self) -> Callable[..., Any]: ...


class IslandActors(IslandObjects):
    """Provides handles to durable actors and to all other objects."""

    _on_packed: Observer | None = None  # for a test island

    def actors[T = Any](
        self,
        name: str,
        cls: type[T] | _RemoteClass | None = None,
        *,
        source: "bool | Source | None" = None,
        hosts: int | None = None,
        ray_options: Mapping[str, Any] | None = None,
        args: Sequence[Any] = (),
        kwargs: Mapping[str, Any] | None = None,
        auto_create: bool = True,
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
        max_runs: "float | Limit | None" = None,
        limits: "Mapping[str, Limit | None] | None" = None,
        timeout_s: Duration | None = None,
        progress: bool | None = None,
    ) -> "Actors[T]":
        """Deploy a group of durable actors, or look up an existing group.

        A group has one instance of `cls` per key. The instances' methods run in hosts, which are
        Ray actors, and the island stores their state. A deployment returns once the hosts are
        serving.

        A setting that is None keeps its current value. The defaults below apply to a new group.

        Args:
            name: The group's name.
            cls: A plain class or a `@ray.remote` class. If its code has changed, the hosts are
                replaced one at a time. Omit it to look up the group without deploying.
            source: True deploys the source files of the class's application for hosts to import. A
                `Source` also selects the files, and stays in effect until you pass another. False
                deploys a pickle. By default, uses source if the group already does or if `cls`
                cannot be pickled.
            hosts: The number of hosts. Passing the same number again does not undo a `scale`.
                Defaults to 2, or to 1 if the hosts need GPUs and the cluster has too few for two.
            ray_options: Ray options for each host, such as `{"num_gpus": 1}` or a `runtime_env`.
            args: Positional arguments for the constructor of each actor that its first call
                creates. To give an actor its own, use `Actors.create`.
            kwargs: Keyword arguments for the same constructors.
            auto_create: Whether an actor's first call creates it. If False, only `Actors.create`
                does, and other calls raise `UnknownActor` until then. Like `args`, this is part of
                the code, so pass it with every deployment. Defaults to True.
            migrate: A function that updates an actor whose attributes were stored by earlier code.
                It runs once per existing actor, when the actor is next loaded. Migrations are
                identified by name, so passing one again is optional. For several, pass a list or a
                dict keyed by name, in the order they should run.
            correction: Whether a changed function replaces the migration with the same name, for
                actors that have not run it yet. Defaults to False.
            downgrade: Whether to deploy `cls` even if newer code has replaced it. Defaults to
                False, which keeps the newer code. It also lets a process replace `args` or `kwargs`
                that it has passed with the same code.
            adopt_environment: Whether the hosts switch to this job's `runtime_env`, namespace and
                output even if the code and `ray_options` are already known. Defaults to False, in
                which case they keep their current ones.
            env_file: A `.env` file with variables for the hosts, or a list of files in which later
                ones take precedence.
            attempts: How many times to try a message before it becomes a dead letter. Defaults to
                10.
            max_waiting: The maximum number of waiting and dead messages. Defaults to one million.
            state_bytes: The maximum size of an actor's pickled state, up to 8 MiB. Arrays,
                tensors and large `bytes` have a separate limit of 1 GiB. Defaults to 1 MiB.
            cache_bytes: How much of a host's memory actors can use before they are evicted.
                Defaults to 256 MiB.
            idle_s: How long an actor can be idle before it is evicted from a host's memory, in
                seconds. Defaults to five minutes.
            drain_s: How long to wait for a turn when its host is being replaced, in seconds from
                the start of the turn. A longer turn runs again on the next host. Defaults to ten
                minutes.
            turn_timeout_s: How long a turn can run before it is cancelled, in seconds. For a
                workflow, the timeout resets after each large value that it reads or stores.
                Defaults to `math.inf`.
            keep_runs_s: How long to keep a completed or cancelled workflow run, in seconds (at
                least 10). A change applies to all retained runs. Defaults to one day.
            keep_failed_runs_s: How long to keep a failed run after its last failure, in seconds.
                Otherwise works like `keep_runs_s`. The run is kept longer while its parent or
                `on_failure` handler may retry it. Defaults to `math.inf`.
            keep_idle_actors_s: How long an actor can go without a call, query, message or run
                before it is deleted, in seconds (at least 10). A new value counts from the time of
                the change. Defaults to `math.inf`.
            max_runs: The maximum number of runs that have started and not finished. A `Limit` can
                also cap their rate and each tenant's runs. Defaults to `math.inf` (no limit).
            limits: A `Limit` for each name that steps use, up to 100. Limits that you omit are
                kept. A value of None removes a limit, and steps waiting for it raise
                `InvalidArgument`.
            timeout_s: Maximum time to wait for the hosts, in seconds, as in `Actors.scale`. By
                default, gives up two minutes after the hosts last waited for long turns.
            progress: Whether to show progress on stderr. By default, shows it on a terminal.

        Returns:
            A handle to the group. Index it with a key to get an actor.

        Raises:
            InvalidClass: The class is invalid, a host cannot load it, or it would store a pydantic
                secret or a data file that Git ignores.
            AlreadyDeployed: This process has deployed the same code with other `args` or `kwargs`.
                An embedded island, a shell or a notebook replaces them instead, with a warning.
            MigrationChanged: A known migration has different code and `correction` is not set, its
                function is passed only under a new name, or a new migration is listed before it.
            InvalidArgument: An option is invalid or requires `cls`, or `env_file` would change a
                variable for another group whose hosts share this process.
            InvalidArguments: `args` or `kwargs` cannot be passed to the constructor, or contain a
                pydantic secret.
            TooLarge: The deployment is too large.
            WrongKind: The name belongs to a different kind of object.
            UnknownObject: `cls` was omitted, and the group does not exist.
            UpgradeNeeded: The island's release is too old for this call.
            IslandHeld: The call would deploy to an island that was restored with `hold=True` and
                has not been released.
            TimedOut: The island or the hosts were not ready in time.

        Example:
            ```python
            class Account:
                balance = 0

                def deposit(self, amount):
                    self.balance += amount
                    return self.balance

            island.actors("accounts", Account)["ann"].deposit(100)
            print(island.actors("accounts")["ann"].deposit(20))  # 120
            ```

        #### Embedded islands

        On an embedded island, hosts are threads that run `cls` directly, and `downgrade` is always
        on. A group has no hosts until you pass its class or use it.

        #### Changing settings

        Changing `max_runs` or `limits` replaces no hosts and does not require `cls`. Passing the
        earlier values with `cls` again does not undo a change made without it.

        The three `keep_` settings can be changed without `cls` in the same way, even on a held
        island. Only a new, finite `keep_idle_actors_s` then replaces the hosts, and the call does
        not wait for them. With `cls`, a shorter period takes effect once a host has started with
        this deployment. The periods persist across later deployments and a `downgrade`. A warning
        names any period that is shorter than the value passed with `cls`, or than its default if
        none was passed.

        New values of `drain_s` and `turn_timeout_s` apply only to new hosts. `math.inf` removes
        either limit.

        #### Environment files

        The values from `env_file` are not stored, and no host starts without them. The variables
        persist across later deployments until one passes both `env_file` and `adopt_environment`.
        New values are treated like new `ray_options`. This program's own environment is not
        modified, except on a test or embedded island, which sets the variables until it shuts down.
        New pickled code raises `InvalidClass` if it has a global that was set from one of them.

        #### What counts as new code

        In a source deployment, any change to a file is new code. For a pickled class, changing only
        an annotation, a class docstring or a field's `metadata` is not new code, but a different
        Ray actor handle in `args` or a global variable is. If two programs deploy the same class
        but differ in unrelated classes, each replaces the hosts only once.

        A deployed class that a method imports in its body is the same class that state and
        arguments use, but `importlib.import_module` returns a second copy.

        After Python's minor version changes, code that was stored without its source text does not
        run until you pass the class again, along with any migrations that actors still need.

        #### Migrations

        If only the constants or functions used by a known migration have changed, the stored
        version is kept, with a warning. A migration added without new code also runs on actors that
        the current code created, again with a warning.

        Some queries, such as those that run alongside an open run, cannot persist a migration. They
        share one migrated copy in the host's memory. The migration runs again if the run modifies
        the actor or the host drops the copy. A host builds its first such copies twice and warns if
        the results differ.

        #### Downgrades

        `downgrade` restores any known code, older or newer, with the migrations it had. Other
        migrations are withdrawn, and each actor's state records which migrations were applied to
        it. Code that was never deployed inherits the current code's migrations. A withdrawn
        migration is reinstated when you pass it again, together with the migrations before it. A
        warning names any that remain withdrawn.

        #### Deleting idle actors

        Deletion can be late by up to a tenth of `keep_idle_actors_s`. An actor is never deleted
        while it has a timer, a waiting or dead message, or an open or failed run. Instead, it is
        checked again after another such period. Its other runs are kept for their `keep_runs_s`.

        `inspect`, `keys` and reading an actor's runs do not count as activity. Hosts record
        activity in the log, so with `keep_idle_actors_s`, an actor's first query in a while takes
        as long as a write.

        The idle period restarts when a restored island is released, and after hosts from an earlier
        release have served the actor. After a host outage, deletion of its actors is suspended for
        as long as the outage lasted, up to `keep_idle_actors_s`. Island downtime does not count
        toward `keep_idle_actors_s` or `keep_failed_runs_s`, but failed runs do age while the island
        is held.

        #### Limiting runs

        `max_runs` includes runs that are sleeping, waiting for a signal or paused. A queued run's
        actor is created immediately, and later calls to it, other than queries, wait behind the
        run.

        If a step waits for a run in its own group, that run starts even if it exceeds `max_runs`,
        because parents would otherwise wait forever. The same applies to a child started with
        `in_parents_place`. To limit children exactly, put them in another group.

        #### Shared mutable state

        A call that modifies a class attribute or a default argument fails with `ConstantChanged`,
        unless the attribute is a `ClassVar` or starts as None. Hosts that run a pickled class warn
        if a global list, dict or set is modified, or if a global variable is assigned. A global
        that starts as None or `{}` is treated as a cache.
        """
        from paxos_ray.durable.data.deployment_fields import group_arguments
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
        args = group_arguments(args, kwargs, auto_create)
        given = GivenLimits.checked(max_runs, limits)
        if cls is not None:
            from paxos_ray.durable.code.migrations import GivenMigrations
            from paxos_ray.durable.deploy.deploying import deploy
            from paxos_ray.durable.deploy.env_files import checked_paths, read_variables
            from paxos_ray.durable.deploy.plans import DeployRequest

            downgrade = flag("downgrade", downgrade)
            migrations = GivenMigrations.checked(migrate, flag("correction", correction), downgrade)
            adopt = flag("adopt_environment", adopt_environment)
            wanted = DeployRequest(
                cls, args, kwargs or {}, migrations, downgrade, adopt, settings, given, source
            )
            if env_file is not None:
                wanted = wanted._replace(variables=read_variables(checked_paths(env_file), {}))
            with on_packed.set(self._on_packed):
                return deploy(self._client, name, wanted, limit_s, progress)
        passed = {setting: value for setting, value in settings.items() if value is not None}
        needs_class = args or kwargs or migrate or adopt_environment or source is not None
        if needs_class or env_file is not None or passed.keys() - DEFAULT_KEEP_S.keys():
            raise InvalidArgument("settings need the class; to change only the hosts, use scale")
        return self._find(name, passed, given)

    @property
    def messages(self) -> "Messages":
        """The waiting and dead messages to objects.

        For messages to durable actors, use their group's handle.
        """
        from paxos_ray.handles.messages import Messages

        return Messages(self._client)

    def _find(
        self, name: str, retention: Mapping[str, Any], limits: "GivenLimits | None"
    ) -> "Actors[Any]":
        """Implement `actors` without a class.

        `retention` and `limits` can still be changed, because the store keeps them separately from
        the deployment.
        """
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
            operation = limits.operation(name, is_declared=False)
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

    def _actors(self, name: str) -> "Actors[Any]":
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

        def actors(self, name: str, cls: Any = None, **options: Any) -> "Actors[Any]":
            """See `IslandActors.actors`. Lookups are frequent here, so they make no remote call."""
            if cls is None and not options:
                return self._actors(text("the name of actors", name))
            return super().actors(name, cls, **options)
