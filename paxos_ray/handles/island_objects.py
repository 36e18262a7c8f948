"""The `Island` methods for accessing objects and the log."""

from collections import abc
from collections.abc import Callable, Iterable, Mapping
from typing import Any, overload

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
from paxos_ray.machines.actors.runs.values import REFERENCES_MAP
from paxos_ray.machines.errors import InvalidArguments, UnknownObject
from paxos_ray.machines.operations import REGISTRY
from paxos_ray.machines.values.checks import Duration, flag, integer, seconds, text

_TIMEOUT_S = DefaultLimit(120)


def check_quota_bytes(quota_bytes: object) -> int | None:
    """Validate a quota and return it as an `int` or None. Raises `InvalidArgument`."""
    limit = None if quota_bytes is None else integer("quota_bytes", quota_bytes, least=1)
    if limit is not None and limit >= 1 << 63:
        raise InvalidArgument("quota_bytes must be below 2**63: pass None for no quota")
    return limit


class IslandObjects:
    """Provides object handles by name.

    A name must be a non-empty string, or `InvalidArgument` is raised. A standard object is created
    by the first call that changes it.
    """

    name: str
    _client: Client
    _is_only_program = False  # see `UpgradeRules`

    def counter(self, name: str) -> Counter:
        """Return a handle to a replicated counter.

        Args:
            name: The counter's name.

        Raises:
            InvalidArgument: The name is invalid.
        """
        return Counter(self._client, name)

    def log(
        self,
        since: Position | None = None,
        *,
        timeout_s: Duration | None = None,
        ahead_bytes: int = AHEAD_BYTES,
    ) -> Stream:
        """Iterate over the committed log entries, with `for` or `async for`.

        See `Stream`.

        Args:
            since: Start after this position. By default, starts with the next entry to be
                committed.
            timeout_s: Maximum time to wait for each entry, in seconds. By default, waits forever.
            ahead_bytes: Maximum number of bytes to prefetch. Defaults to 4 MiB.

        Raises:
            InvalidArgument: An argument is invalid.
        """
        self._client.check()
        return Stream(self._client.link.pinned(), since, timeout_s, ahead_bytes)

    @property
    def backlog(self) -> Backlog:
        """This process's calls that are still waiting for a response from the island."""
        return self._client.flow_control.backlog

    def values(self, names: abc.Sequence[str], timeout_s: Duration | None = None) -> dict[str, int]:
        """Read several counters concurrently.

        Args:
            names: The names of the counters.
            timeout_s: Maximum time to wait for each counter, in seconds. By default, waits forever.

        Returns:
            The values by name. A counter that has never been changed is 0.

        Raises:
            InvalidArgument: An argument is invalid.
        """
        limit_s = limit_of(timeout_s)
        if isinstance(names, str | bytes) or not isinstance(names, Iterable):
            raise InvalidArgument(f"names must be a list of counter names, not {names!r}")
        counters = [self.counter(name) for name in names]
        responses = {counter.name: counter.value.remote() for counter in counters}
        return {name: response.result(limit_s) for name, response in responses.items()}

    def deploy[T](self, name: str, cls: type[T], /, *args: Any, **kwargs: Any) -> handles.Handle[T]:
        """Create a replicated object and return its handle.

        The class's code is sent to the citizens, and each citizen creates an instance from copies
        of the arguments. If the object already exists with the same class, it is left unchanged. If
        the class's `__init__` or `bootstrap` raises an exception, this call re-raises it and no
        object is created.

        Args:
            name: The object's name.
            cls: A class decorated with `paxos_ray.replicated`.
            *args: Positional arguments for the constructor.
            **kwargs: Keyword arguments for the constructor.

        Raises:
            AlreadyDeployed: The object exists with a different class, or with different code for
                this class. See `upgrade`.
            WrongKind: The name belongs to another kind of object.
            InvalidArgument: The name is invalid.
            InvalidClass: The class cannot be replicated.
            InvalidArguments: The constructor arguments cannot be pickled or unpickled.
            TooLarge: The arguments are larger than the class allows.
            CannotSnapshot: The object's state cannot be pickled.
            ClassNeeded: The object is from another Python version, and its state contains
                instances of a class that `cls` no longer refers to.
            UpgradeNeeded: Its state contains functions from another Python version, and the island
                keeps its feature level.

        Warns:
            NotDeterministic: A method uses a clock, random numbers or a remote call.

        Example:
            ```python
            @paxos_ray.replicated
            class Stock:
                def __init__(self, left):
                    self.left = left

                def reserve(self, count):
                    self.left -= count
                    return self.left


            stock = island.deploy("stock", Stock, 10)
            print(stock.reserve(3))  # 7
            ```

        #### What counts as a code change

        A pydantic model's fields, types and validators count as code, but other annotations do not.
        Neither do the addresses and caches that pydantic or attrs adds to a class. An unchanged
        class can count as changed after you upgrade pydantic or attrs, or if one of its constants
        is a list or dict built from a set, since a set's order varies.

        #### Changing Python versions

        An unchanged class is still the same class on another Python version. If it was stored
        without its source text, as by release 0.18, `deploy` adds the text. On another version,
        such an object rejects calls until you pass its unchanged class to `deploy`.

        #### Class sharing

        To save memory, objects deployed by the same process share their class on each citizen. An
        object uses its own copy if a method could modify the class undetected: if the constants are
        very large or include caches, iterators, arrays or a `Random`, or if the code uses
        `setattr`, `globals` or `exec`. An object that was upgraded with `migrate` keeps its own
        copy until its citizen reloads it. A function passed as an argument is not inspected and
        must not modify the class.
        """
        handles.warn_if_not_deterministic(cls)
        return handles.deploy(self._client, name, cls, args, kwargs)

    def upgrade[T](
        self,
        name: str,
        cls: type[T],
        migrate: Callable[[Any], T | None] | None = None,
        *,
        once: bool = False,
        downgrade: bool = False,
    ) -> handles.Handle[T]:
        """Replace a deployed object's class, keeping its state, and return a handle.

        All citizens upgrade the object at the same log position. Its attributes are carried over as
        far as pickling allows, and `__setstate__` is called if the class defines it. Declared
        fields are matched by name. So are enum members, unless their values contain functions or
        classes. If the object already has this class, even from another Python version, its state
        stays as it is and `migrate` does not run.

        If newer code has already replaced this class, the object keeps that code and a warning is
        logged. An outdated program therefore cannot undo a release.

        Args:
            name: The object's name.
            cls: The new class.
            migrate: A function that receives the object, with the new class and the old attributes,
                and either modifies it or returns a replacement. Like a replicated method, it must
                be deterministic. If it raises an exception, this call re-raises it and the object
                keeps its old class and state.
            once: Whether to skip a migration if an earlier one had the same name, as durable actors
                do. By default, a migration with a known name runs if you have edited it.
            downgrade: Whether to revert to a class that the object had before. Defaults to False.
                In the program that embeds an island, it is implied unless `once` is set.

        Raises:
            InvalidClass: The class cannot be replicated, or a value or pending timer is
                incompatible with the new code. The message identifies the value or timer.
            MigrationChanged: `once` is set, and an earlier migration had the same name but
                different code. Or it is not set, and the same migration would run a second time.
                Or the object reverts to `cls` with a known migration, which a later one may have
                undone.
            AlreadyDeployed: Another program concurrently upgraded the object to different code.
            UnknownObject: No object has this name.
            WrongKind: The name belongs to another kind of object.
            InvalidArgument: An argument is invalid.
            InvalidArguments: `migrate` is not a function or cannot be pickled.
            CannotSnapshot: The object's state cannot be pickled.
            ClassNeeded: `migrate` would run, but the stored class is from another Python version
                and cannot be compared with `cls`, usually because it has no source text. Pass the
                unchanged class to `deploy` once.
            UpgradeNeeded: The state contains functions from another Python version, and the island
                keeps its feature level.

        Warns:
            NotDeterministic: A method or `migrate` uses a clock, random numbers or a remote call.

        #### Migrations

        - Reverting to an earlier class undoes no migration. If the object then returns to the newer
          class, its migration does not run again.
        - With `once`, a migration passed along with the object's current class is recorded as done.
          Releases before 0.8.0 did not record upgrades, so for their objects, first call `upgrade`
          with the current class and its migration.
        - If the old class defines `snapshot` and the new class does not define `join`, `migrate`
          receives the result of `snapshot` and must return an instance of the new class.
        - `migrate` cannot set a field in a `NamedTuple`, in a dict key or in a timer's arguments.
          In the first two cases, rename the class and have `migrate` replace the instances.
        - If you remove one field and add another in a class with slots, a `NamedTuple` or a
          pydantic model, `migrate` must set the new field even if it has a default. Alternatively,
          make the change in two upgrades.

        #### Stored values

        - You can remove a stored enum member only if a new member has the same value and that value
          is not an integer.
        - A change is rejected if it would make two keys of a dict, or two members of a set, equal.
        - A class with its own `__setstate__` receives the state exactly as it was pickled.

        #### Installed and moved code

        - An upgrade also sends an installed class's code, along with its package. Install the new
          version on the nodes, call `upgrade`, and only then replace citizens, so that they all run
          the same code.
        - A class that has moved to another module, or to or from `__main__`, is found by its name,
          which must be unambiguous.
        - Changing a class that is used only in arguments does not count as new code. Such a class
          is updated along with `cls`, provided that the module of `cls` defines or imports it.
        - If code has only moved, `upgrade` and `deploy` record its new modules without calling
          `migrate`. `get` records nothing, so a program that only calls `get` must keep its classes
          in modules that the object already knows.
        """
        handles.warn_if_not_deterministic(cls, migrate)
        rules = UpgradeRules(
            flag("once", once), flag("downgrade", downgrade), self._is_only_program
        )
        return handles.upgrade(self._client, name, cls, migrate, rules)

    def get[T](self, name: str, cls: type[T] | None = None) -> handles.Handle[T]:
        """Return a handle to a deployed object.

        Args:
            name: The object's name.
            cls: If given, must be the deployed class, with the same code.

        Raises:
            UnknownObject: No object has this name.
            WrongKind: The name belongs to another kind of object.
            AlreadyDeployed: `cls` differs from the deployed class.
        """
        return handles.find(self._client, name, cls)

    def objects(self, timeout_s: Duration = 120.0) -> dict[str, str]:
        """List the island's objects.

        Large maps and shares are not listed under their own names.

        Args:
            timeout_s: Maximum time to wait, in seconds. Defaults to 120.

        Returns:
            A dict from name to kind. The kind is `"counter"`, `"lock"` and so on, or the name of
            the deployed class.

        Raises:
            TimedOut: The island did not respond in time.
        """
        kinds = handles.list_objects(self._client, seconds("timeout_s", timeout_s))
        if kinds.get(REFERENCES_MAP) == "map":
            del kinds[REFERENCES_MAP]
        return kinds

    def retire(self, name: str) -> None:
        """Delete an object and its state.

        Args:
            name: The name of an object or a group of durable actors. If there is none, the large
                map with this name is deleted, or else the share.

        Raises:
            UnknownObject: Nothing has this name. A large map exists only while it has keys.
        """
        if name == REFERENCES_MAP and name not in self.objects():
            raise InvalidArgument(
                f"the name {name!r} is reserved: retire a large map by its own name"
            )
        try:
            handles.retire(self._client, name)
        except UnknownObject:  # some kinds are stored in maps with other names
            was_retired = _retire_large_map(self._client, name) or _retire_share(self._client, name)
            if not was_retired:
                raise

    def set_quota(self, quota_bytes: int | None, *, timeout_s: Duration = 30.0) -> None:
        """Set or remove the limit on the size of the island's state.

        While the state is at its quota, calls that would add to it raise `IslandFull`. Reads and
        deletions still work. The quota is part of the state, so it is stored and backed up with it.

        Args:
            quota_bytes: The maximum size in bytes, or None to remove the limit.
            timeout_s: Maximum time to wait, in seconds. Defaults to 30.

        Raises:
            InvalidArgument: An argument is invalid.
            TimedOut: The island did not respond in time.
            OutcomeUnknown: The quota may or may not have been set.

        #### Accuracy

        The limit is approximate:

        - Standard objects are measured by the memory that their values use, but large maps only by
          their keys. Messages count toward the quota, as do idempotency keys until they expire.
        - Durable actors and instances of replicated classes are measured by their pickled size. A
          live instance of a replicated class can use several times as much memory.
        - An instance of a replicated class that exceeds 64 KiB is measured as its last checkpoint
          plus the arguments of later calls, so any shrinkage shows only after a new checkpoint. The
          leader refreshes one such checkpoint every 2 seconds, plus 1 second per 5 MB, and ten
          times as often while the island is full.
        - The leader measures the parts that have changed and then records in the log that the
          island is full. It still applies the calls that it has already accepted: up to
          `Limits.queue_bytes`, plus all calls that arrived while it was measuring. Measuring is
          slowest when small writes are scattered across a map with many keys. Hosts learn that the
          island is full at their next commit, or within a second.
        - Calls that are not rejected, such as a replicated class's timers, can still add data.

        #### Overhead

        Measuring takes some of a busy leader's time, and more when a quota is set. A new leader
        starts by measuring everything, and `state_bytes` in the status is None until it finishes.
        With a quota, the leader speeds up this measurement, which slows down calls. It does the
        same while the state is close to the quota.
        """
        limit, timeout_s = check_quota_bytes(quota_bytes), seconds("timeout_s", timeout_s)
        self._client.write((REGISTRY, "set_quota", (limit,))).result(timeout_s)

    @overload
    def map[T](self, name: str, *, of: type[T]) -> handles.Map[T]: ...
    @overload
    def map(self, name: str, *, of: object = None) -> handles.Map[Any]: ...
    def map(self, name: str, *, of: object = None) -> handles.Map[Any]:
        """Return a handle to a replicated map.

        Args:
            name: The map's name.
            of: The value type: a dataclass, a pydantic model, or anything else that pydantic's
                `TypeAdapter` accepts. Values are validated and converted in this process, and the
                island stores plain values. By default, the handle uses plain values.

        Raises:
            InvalidArgument: The name is invalid, or pydantic does not support the type.

        #### Values that cannot be stored

        Writing a value that could not be read back intact raises `InvalidArguments`. This applies
        to secrets, instances of undeclared classes, and the following:

        - An excluded field that differs from its default, or a validator that changes the value
          each time. Change the model.
        - A set of dataclasses or models inside a value, or a dict that uses them as keys. Use a
          list.
        """
        if name == REFERENCES_MAP:
            raise InvalidArgument(f"the name {name!r} is reserved for large maps: use another name")
        return handles.Map(self._client, name, of)

    def large_map(self, name: str) -> handles.LargeMap:
        """Return a handle to a `LargeMap`, for values that are too large for the log.

        Args:
            name: The map's name.
        """
        return handles.LargeMap(self._client, name)

    def share(self, name: str, partitions: int, *, timeout_s: Duration = 30.0) -> handles.Share:
        """Return this process's `Share` of a set of numbered work partitions.

        The partitions are distributed evenly across all processes that have called `mine`.

        Args:
            name: The share's name.
            partitions: The total number of partitions, from 1 to 4,096.
            timeout_s: Maximum time to wait for each call to the island, in seconds. Defaults to 30.

        Raises:
            ConfiguredOtherwise: The share already has a different number of partitions.
            TimedOut: The island did not respond in time.
            NoQuorum: The island has no majority.
            InvalidArgument: An argument is invalid.
        """
        from paxos_ray.handles.shares import MAP_PREFIX  # most programs have no shares

        assignments = self.map(MAP_PREFIX + text("the name of a share", name))
        return handles.Share(assignments, partitions, seconds("timeout_s", timeout_s))

    def lock(self, name: str) -> handles.Lock:
        """Return a handle to a replicated lock.

        Args:
            name: The lock's name.
        """
        return handles.Lock(self._client, name)

    def semaphore(self, name: str, permits: int | None = None) -> handles.Semaphore:
        """Return a handle to a replicated semaphore.

        Args:
            name: The semaphore's name.
            permits: If given, this call also sets the number of permits and blocks until the island
                has done so. In a coroutine, use `await semaphore.configure.submit(permits)`
                instead.

        Raises:
            ConfiguredOtherwise: The semaphore is already configured with a different number of
                permits.
            InvalidArguments: `permits` is invalid.
            WrongKind: `permits` is given, and the name belongs to another kind of object.
        """
        semaphore = handles.Semaphore(self._client, name)
        if permits is not None:
            semaphore.configure.remote(permits).result(_TIMEOUT_S)
        return semaphore

    def rate_limiter(
        self,
        name: str,
        rate: int | Mapping[str, tuple[int, Duration]] | None = None,
        *,
        period_s: Duration | None = None,
    ) -> handles.RateLimiter:
        """Return a handle to a replicated rate limiter.

        Args:
            name: The limiter's name.
            rate: The total amount to grant in any window of `period_s`, or a dict with a `Rate` for
                each quota. If given, this call blocks until the island has set it. In a coroutine,
                use `await limiter.configure.submit(rate, period_s)` instead.
            period_s: The window for `rate`, in seconds, from 1 ms to 366 days.

        Raises:
            ConfiguredOtherwise: The limiter is already configured with a different rate or period.
            InvalidArguments: `rate` or `period_s` is invalid or missing.
            WrongKind: `rate` is given, and the name belongs to another kind of object.
        """
        limiter = handles.RateLimiter(self._client, name)
        if rate is not None and (period_s is not None or isinstance(rate, Mapping | tuple)):
            limiter.configure.remote(rate, period_s).result(_TIMEOUT_S)
        elif rate is not None or period_s is not None:
            raise InvalidArguments(
                f"rate and period_s go together, as in rate_limiter({name!r}, 5, period_s=1)"
            )
        return limiter

    def election(self, name: str) -> handles.Election:
        """Return a handle to a replicated election.

        Args:
            name: The election's name.
        """
        return handles.Election(self._client, name)

    def barrier(self, name: str) -> handles.Barrier:
        """Return a handle to a replicated barrier.

        Args:
            name: The barrier's name.
        """
        return handles.Barrier(self._client, name)

    @overload
    def queue[T](
        self, name: str, limit: int | None = None, *, attempts: int | None = None, of: type[T]
    ) -> handles.Queue[T]: ...
    @overload
    def queue(
        self, name: str, limit: int | None = None, *, attempts: int | None = None, of: object = None
    ) -> handles.Queue[Any]: ...
    def queue(
        self, name: str, limit: int | None = None, *, attempts: int | None = None, of: object = None
    ) -> handles.Queue[Any]:
        """Return a handle to a replicated queue.

        If `limit` or `attempts` is given, this call blocks until the island has applied the
        setting.

        Args:
            name: The queue's name.
            limit: If given, sets the maximum number of items that the queue can hold.
            attempts: If given, sets how many times an item can be taken before it is marked dead.
                See `Queue.limit_attempts`.
            of: The item type. See `map`.

        Raises:
            ConfiguredOtherwise: The queue is already configured with a different limit.
            InvalidArguments: `limit` or `attempts` is invalid.
            WrongKind: `limit` or `attempts` is given, and the name belongs to another kind of
                object.
        """
        queue: handles.Queue[Any] = handles.Queue(self._client, name, of)
        if attempts is not None:
            queue.limit_attempts.remote(attempts).result(_TIMEOUT_S)
        if limit is not None:
            queue.configure.remote(limit).result(_TIMEOUT_S)
        return queue

    def sequence(self, name: str) -> handles.Sequence:
        """Return a handle to a replicated sequence.

        Args:
            name: The sequence's name.
        """
        return handles.Sequence(self._client, name)

    @overload
    def list[T](self, name: str, *, of: type[T]) -> handles.List[T]: ...
    @overload
    def list(self, name: str, *, of: object = None) -> handles.List[Any]: ...
    def list(self, name: str, *, of: object = None) -> handles.List[Any]:
        """Return a handle to a replicated list.

        Args:
            name: The list's name.
            of: The value type. See `map`.
        """
        return handles.List(self._client, name, of)

    @overload
    def set[T](self, name: str, *, of: type[T]) -> handles.Set[T]: ...
    @overload
    def set(self, name: str, *, of: object = None) -> handles.Set[Any]: ...
    def set(self, name: str, *, of: object = None) -> handles.Set[Any]:
        """Return a handle to a replicated set.

        Args:
            name: The set's name.
            of: The value type. See `map`.
        """
        return handles.Set(self._client, name, of)


def _retire_large_map(client: Client, name: str) -> bool:
    large_map = handles.LargeMap(client, name)
    if not large_map.count(timeout_s=_TIMEOUT_S):
        return False  # `clear` would create the map that stores the keys
    large_map.clear(timeout_s=_TIMEOUT_S)
    return True


def _retire_share(client: Client, name: str) -> bool:
    from paxos_ray.handles.shares import MAP_PREFIX, is_share

    if not is_share(handles.Map(client, MAP_PREFIX + name), _TIMEOUT_S):
        return False
    handles.retire(client, MAP_PREFIX + name)
    return True
