"""The methods of an island that concern its objects and its log."""

from __future__ import annotations

from collections import abc
from collections.abc import Callable, Iterable, Mapping
from typing import Any, TypeVar, overload

from paxos_ray import handles
from paxos_ray.client.client import Client
from paxos_ray.client.flow_control import Backlog
from paxos_ray.client.live_iterator import limit_of
from paxos_ray.client.steps import DefaultLimit
from paxos_ray.core.errors import InvalidArgument
from paxos_ray.core.position import Position
from paxos_ray.handles.counter import Counter
from paxos_ray.handles.log_stream import AHEAD_BYTES, Stream
from paxos_ray.handles.upgrade_rules import UpgradeRules
from paxos_ray.machines.operations import REGISTRY
from paxos_ray.machines.values.checks import Duration, flag, integer, seconds, text

T = TypeVar("T")

_CONFIGURE_TIMEOUT_S = DefaultLimit(120)


def check_quota_bytes(quota_bytes: object) -> int | None:
    """A quota as an `int`, or None. Raises `InvalidArgument`."""
    limit = None if quota_bytes is None else integer("quota_bytes", quota_bytes, least=1)
    if limit is not None and limit >= 1 << 63:
        raise InvalidArgument("quota_bytes must be below 2**63: pass None for no quota")
    return limit


class IslandObjects:
    """Returns handles of objects by name. A name that is not a text, or is empty, raises
    `InvalidArgument`. A standard object is created by the first call that changes it."""

    name: str
    _client: Client

    def counter(self, name: str) -> Counter:
        """The replicated counter `name`. Raises `InvalidArgument`."""
        return Counter(self._client, name)

    def log(
        self,
        since: Position | None = None,
        *,
        timeout_s: Duration | None = None,
        ahead_bytes: int = AHEAD_BYTES,
    ) -> Stream:
        """An iterator over the committed entries of the log, for `for` and `async for`.

        It begins after the position `since`, by default with the next entry that is committed. Each
        step waits for an entry, at most `timeout_s` seconds if that is given. At most `ahead_bytes`
        bytes are fetched in advance. See `Stream`. Raises `InvalidArgument`."""
        self._client.check()
        return Stream(self._client.link.pinned(), since, timeout_s, ahead_bytes)

    @property
    def backlog(self) -> Backlog:
        """The calls of this process that the island has not answered yet."""
        return self._client.flow_control.backlog

    def values(self, names: abc.Sequence[str], timeout_s: Duration | None = None) -> dict[str, int]:
        """The values of the counters `names`, by name. All are requested at once.

        The call waits at most `timeout_s` seconds for each counter. A counter that was never
        incremented is 0. Raises `InvalidArgument`.
        """
        limit_s = limit_of(timeout_s)
        if isinstance(names, str | bytes) or not isinstance(names, Iterable):
            raise InvalidArgument(f"names must be a list of counter names, not {names!r}")
        counters = [self.counter(name) for name in names]
        responses = {counter.name: counter.value.remote() for counter in counters}
        return {name: response.result(limit_s) for name, response in responses.items()}

    def deploy(self, name: str, cls: type[T], /, *args: Any, **kwargs: Any) -> handles.Handle[T]:
        """Create the replicated object `name`, and return its handle.

        `cls` is a class marked with `paxos_ray.replicated`. Its code is sent to the citizens. Each
        of them creates an instance with copies of `args` and `kwargs`. If the object exists already
        and has the same class, it stays as it is.

        Raises `AlreadyDeployed` if the object exists with another class, or with other code of this
        class: see `upgrade`. Raises `WrongKind`, `InvalidArgument`, `InvalidClass`,
        `InvalidArguments`, `TooLarge`, `CannotSnapshot`. Errors of the class's `__init__` and
        `bootstrap` are raised here, too, and no object is created then. Warns with
        `NotDeterministic` if a method uses a clock, random numbers or a remote call.

        The fields, types and validators of a pydantic model count as code, but other annotations do
        not. An unchanged class can count as changed after an upgrade of pydantic or attrs, or if
        one of its constants is a list or a dict that was built from a set, whose order varies.

        Objects that one process has deployed share their class on each citizen, which saves memory.
        An object gets its own copy if a method could change the class unnoticed: if the constants
        are very large or include caches, iterators, arrays or a `Random`, or if the code uses
        `setattr`, `globals` or `exec`. An object that was upgraded with `migrate` has its own copy
        until its citizen loads it again. A function that is passed as an argument is not examined,
        and must not change the class. The addresses and caches that pydantic or attrs add to a
        class do not count as other code."""
        handles.warn_if_not_deterministic(cls)
        return handles.deploy(self._client, name, cls, args, kwargs)

    def upgrade(
        self,
        name: str,
        cls: type[T],
        migrate: Callable[[Any], T | None] | None = None,
        *,
        once: bool = False,
        downgrade: bool = False,
    ) -> handles.Handle[T]:
        """Replace the class of the deployed object `name`, keep its state, and return a handle.

        All citizens do this at the same position of the log. The object's attributes are carried
        over as pickling allows, and `__setstate__` is called if the class has it. Then `migrate`
        gets the object, which has the new class and the old attributes. It changes the object, or
        returns another one. Like a replicated method, it must be deterministic.

        Declared fields are matched by name, and so are enum members, unless their values contain
        functions or classes. If a value or a waiting timer does not fit the new code, the
        upgrade is refused with `InvalidClass`, which names it.

        A warning is logged if the object goes back to a former class, unless `downgrade` is set,
        and if it has had a migration of this name. With `once`, the rules of durable actors apply
        instead: a former class only comes back with `downgrade`, a migration of a known name does
        not run again, and one with other code raises `MigrationChanged`.

        If `migrate` raises an exception, it is raised here, and the object keeps its old class and
        state. If the object has this class already, nothing happens. Raises `AlreadyDeployed` if
        another program upgrades the object to other code at the same time; `UnknownObject`,
        `WrongKind`, `InvalidClass`, `InvalidArgument`, `InvalidArguments`, `CannotSnapshot`,
        `ClassNeeded`. Warns as `deploy` does, and checks `migrate`, too.

        Rare cases:

        - With `once`, a migration that is passed with the object's present class counts as done.
          Releases before 0.8.0 did not record upgrades, so for their objects first call `upgrade`
          with the present class and its migration.
        - If the old class has `snapshot` and the new class has no `join`, `migrate` gets the result
          of `snapshot`, and must return an object of the new class.
        - An upgrade also sends the code of an installed class, with its package. Install the new
          version on the nodes, call `upgrade`, and only then replace citizens, so that all of them
          run the same code.
        - `migrate` cannot set a field in a `NamedTuple`, in a key of a dict, or in the arguments of
          a timer. In the first two cases, rename the class and let `migrate` replace the instances.
        - If one field is removed and another is added in a class with slots, a `NamedTuple` or a
          pydantic model, `migrate` must set the new field even if it has a default. Or make the
          change in two upgrades.
        - A stored member of an enum may only be removed if a new member has its value, and that
          value is not an integer.
        - A change is refused if it would make two keys of a dict, or two members of a set, equal.
        - A class with its own `__setstate__` gets the state as it was pickled.
        - A class that has moved to another module, or to or from `__main__`, is found by its name,
          which must be unambiguous.
        - A change in a class that is used only in arguments does not count as new code. That class
          is updated together with `cls`, if the module of `cls` defines or imports it.
        - If code has only moved, `upgrade` and `deploy` record its new modules without calling
          `migrate`. `get` records nothing, so a program that only calls `get` must have its classes
          in modules that the object knows."""
        handles.warn_if_not_deterministic(cls, migrate)
        rules = UpgradeRules(flag("once", once), flag("downgrade", downgrade))
        return handles.upgrade(self._client, name, cls, migrate, rules)

    def get(self, name: str, cls: type[T] | None = None) -> handles.Handle[T]:
        """The deployed object `name`. Raises `UnknownObject`, `WrongKind`.

        If `cls` is given, it must be the class that was deployed, with the same code. Otherwise
        this raises `AlreadyDeployed`."""
        return handles.find(self._client, name, cls)

    def handle(self, name: str, about: Mapping[str, Any]) -> handles.Handle[Any]:
        """The deployed object `name`, without asking the island: `about` is the island's
        description of its class and methods."""
        return handles.Handle(self._client, name, about)

    def objects(self, timeout_s: Duration = 120.0) -> dict[str, str]:
        """The objects of the island, as a dict from name to kind. The kind is `"counter"`,
        `"lock"`, …, or the name of the deployed class. Large maps and shares are not listed under
        their own names. Raises `TimedOut`."""
        return handles.list_objects(self._client, seconds("timeout_s", timeout_s))

    def retire(self, name: str) -> None:
        """Delete an object and its state.

        Args:
            name: The name of an object or a group of durable actors. If there is none, the large
                map with this name is deleted, or else the share.

        Raises:
            UnknownObject: Nothing has this name. A large map exists only while it has keys.
        """
        handles.retire_any(self._client, name)

    def set_quota(self, quota_bytes: int | None, *, timeout_s: Duration = 30.0) -> None:
        """Limit the size of the island's state, or remove the limit with None.

        While the state has this size, calls that would add to it raise `IslandFull`. Reads and
        deletions go on. The quota is part of the state, so it is stored and backed up with it.

        The limit is not exact:

        - Standard objects count with the memory of their values, but large maps only with their
          keys. Messages count, and so do idempotency keys until they expire.
        - Durable actors and objects of replicated classes count with their pickles. The live
          instance of a replicated class can take several times as much.
        - An object of a replicated class above 64 KiB counts as its last checkpoint and the
          arguments of the calls since, so only a new checkpoint shows that it has shrunk. The
          leader renews one such checkpoint every 2 s, plus a second for each 5 MB, and ten times as
          often while the island is full.
        - The leader measures the parts that have changed, and then writes to the log that the
          island is full. It still applies the calls that it has accepted by then: up to
          `Limits.queue_bytes`, and all that arrived while it measured. Measuring takes longest if
          small writes are spread all over a map with many keys. Hosts learn that the island is full
          with their next commit, or within a second.
        - Calls that are not refused can still add data, such as the timers of a replicated class.

        Measuring takes some of a busy leader's time, and more with a quota. A new leader first
        measures everything, and `state_bytes` in the status is None until then. With a quota, it
        hurries to do so, which slows calls down, and does the same while the state is about to
        reach the quota.

        Raises `InvalidArgument`, `TimedOut`, `OutcomeUnknown`."""
        limit, timeout_s = check_quota_bytes(quota_bytes), seconds("timeout_s", timeout_s)
        self._client.write((REGISTRY, "set_quota", (limit,))).result(timeout_s)

    @overload
    def map(self, name: str, *, of: type[T]) -> handles.Map[T]: ...
    @overload
    def map(self, name: str, *, of: object = None) -> handles.Map[Any]: ...
    def map(self, name: str, *, of: object = None) -> handles.Map[Any]:
        """The replicated map called `name`.

        With `of`, its values have this type: a dataclass, a pydantic model, or anything else that
        pydantic's `TypeAdapter` takes. They are validated and converted in this process, and the
        island stores plain values. Raises `InvalidArgument` if pydantic does not know the type.

        A value that could not be read back whole raises `InvalidArguments`. Besides instances of
        undeclared classes and secrets, this applies to:

        - an excluded field that does not have its default, or a validator that changes the value
          each time: change the model;
        - a set of dataclasses or models inside a value, or a dict with them as keys: use a list;
        - a field with an alias, before pydantic 2.11: set `populate_by_name=True`;
        - an IP address, with pydantic 2.7: use a recent pydantic."""
        return handles.Map(self._client, name, of)

    def large_map(self, name: str) -> handles.LargeMap:
        """The map called `name` for values that are too large for the log: see `LargeMap`."""
        return handles.LargeMap(self._client, name)

    def share(self, name: str, partitions: int, *, timeout_s: Duration = 30.0) -> handles.Share:
        """This process's share of `partitions` numbered partitions of work, which are spread evenly
        over all processes that have asked for `mine`: see `Share`.

        Raises `ConfiguredOtherwise` if others have given another number of partitions; `TimedOut`,
        `NoQuorum`, `InvalidArgument`."""
        from paxos_ray.handles.shares import MAP_PREFIX  # most programs have no shares

        assignments = self.map(MAP_PREFIX + text("the name of a share", name))
        return handles.Share(assignments, partitions, seconds("timeout_s", timeout_s))

    def lock(self, name: str) -> handles.Lock:
        """The replicated lock called `name`."""
        return handles.Lock(self._client, name)

    def semaphore(self, name: str, permits: int | None = None) -> handles.Semaphore:
        """The replicated semaphore called `name`.

        If `permits` is given, this call also sets the number of permits, and waits for the island
        to do so. It raises `ConfiguredOtherwise` if the semaphore already has another number,
        `InvalidArguments` and `WrongKind`. In a coroutine, use `await
        semaphore.configure.submit(permits)` instead.
        """
        semaphore = handles.Semaphore(self._client, name)
        if permits is not None:
            semaphore.configure.remote(permits).result(_CONFIGURE_TIMEOUT_S)
        return semaphore

    def election(self, name: str) -> handles.Election:
        """The replicated election called `name`."""
        return handles.Election(self._client, name)

    def barrier(self, name: str) -> handles.Barrier:
        """The replicated barrier called `name`."""
        return handles.Barrier(self._client, name)

    @overload
    def queue(
        self, name: str, limit: int | None = None, *, attempts: int | None = None, of: type[T]
    ) -> handles.Queue[T]: ...
    @overload
    def queue(
        self, name: str, limit: int | None = None, *, attempts: int | None = None, of: object = None
    ) -> handles.Queue[Any]: ...
    def queue(
        self, name: str, limit: int | None = None, *, attempts: int | None = None, of: object = None
    ) -> handles.Queue[Any]:
        """The replicated queue called `name`. `of` is the type of its items, as for `map`.

        If `limit` is given, this call also sets how many items the queue can hold. It waits and
        raises as `semaphore` does. If `attempts` is given, it sets how often an item is taken
        before it counts as dead: see `Queue.limit_attempts`.
        """
        queue: handles.Queue[Any] = handles.Queue(self._client, name, of)
        if attempts is not None:
            queue.limit_attempts.remote(attempts).result(_CONFIGURE_TIMEOUT_S)
        if limit is not None:
            queue.configure.remote(limit).result(_CONFIGURE_TIMEOUT_S)
        return queue

    def sequence(self, name: str) -> handles.Sequence:
        """The replicated sequence called `name`."""
        return handles.Sequence(self._client, name)

    @overload
    def list(self, name: str, *, of: type[T]) -> handles.List[T]: ...
    @overload
    def list(self, name: str, *, of: object = None) -> handles.List[Any]: ...
    def list(self, name: str, *, of: object = None) -> handles.List[Any]:
        """The replicated list called `name`. `of` is the type of its values, as for `map`."""
        return handles.List(self._client, name, of)

    @overload
    def set(self, name: str, *, of: type[T]) -> handles.Set[T]: ...
    @overload
    def set(self, name: str, *, of: object = None) -> handles.Set[Any]: ...
    def set(self, name: str, *, of: object = None) -> handles.Set[Any]:
        """The replicated set called `name`. `of` is the type of its values, as for `map`."""
        return handles.Set(self._client, name, of)
