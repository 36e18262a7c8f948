"""A copy of a replicated map, kept up to date in this process."""

from collections.abc import ItemsView, Iterator, Mapping, ValuesView
from typing import Any

from sortedcontainers import SortedDict

from paxos_ray.client.live_iterator import seconds_of
from paxos_ray.client.streams.event_buffer import Change
from paxos_ray.handles.follower import CopyFollower, LocalView, ObjectReplaced
from paxos_ray.handles.typed import Convert, UnreadableValue
from paxos_ray.handles.watch import Watch
from paxos_ray.machines.replica.registry import RETIRED
from paxos_ray.machines.values.checks import Duration, integer
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import TimedOut

_BATCH_CHANGES = 10_000  # changes applied per batch


class LocalCopy[V = Any](LocalView, Mapping[str, V]):
    """An in-process copy of a `Map`, returned by `Map.local_copy`.

    The copy follows the map in the background, usually within milliseconds. Reading it, as in
    `copy["tea"]`, does not call the island. It supports the read-only `dict` methods and iterates
    in key order. Values are shared between readers, so do not modify them. All changes from one
    call or transaction become visible together.

    While the island is not responding, the copy stays unchanged. Use the copy in a `with` block, or
    call `close` when you are done.

    Raises:
        UnreadableValue: On reading a value that is invalid for the map's `of` type.
        IslandShutDown: On reading after the map's island has shut down.
    """

    def __init__(
        self, map: Any, timeout_s: Duration, decode: Convert = lambda stored: stored
    ) -> None:
        self._name = map.name
        timeout_s = seconds_of(timeout_s)
        deadline = Deadline(timeout_s)
        map.revision(timeout_s=timeout_s)  # raises an error if there is no majority
        self._follower = _MapFollower(map, decode)
        self._start(self._follower, map.name)
        try:
            self.wait_for(0, deadline.left_s())
        except BaseException:
            self.close()
            raise

    def __repr__(self) -> str:
        return f"LocalCopy({self._name!r})"

    def __getitem__(self, key: str) -> V:
        value: V = _readable(self._follower.rows()[key])[0]
        return value

    def __contains__(self, key: object) -> bool:
        return key in self._follower.rows()

    def __iter__(self) -> Iterator[str]:
        return iter(self._rows())

    def snapshot(self) -> dict[str, V]:
        """Return a point-in-time snapshot of all keys and values.

        Unlike `dict(copy)`, this is safe while keys are being deleted.
        """
        return {key: value for key, (value, _) in self.entries().items()}

    def entries(self) -> dict[str, tuple[V, int]]:
        """Return a point-in-time snapshot that maps each key to `(value, version)`."""
        rows = self._rows()
        for row in rows.values():
            _readable(row)
        return rows

    def _rows(self) -> dict[str, tuple[Any, int]]:
        with self._follower.changed:
            return dict(self._follower.rows())

    def items(self) -> ItemsView[str, V]:
        """Return a point-in-time view of the keys and values."""
        return self.snapshot().items()

    def values(self) -> ValuesView[V]:
        """Return a point-in-time view of the values."""
        return self.snapshot().values()

    def __len__(self) -> int:
        return len(self._follower.rows())

    def version(self, key: str) -> int:
        """Return a key's version, or 0 if the key does not exist.

        Args:
            key: The key to look up.
        """
        row = self._follower.rows().get(key)
        return 0 if row is None else int(row[1])

    @property
    def revision(self) -> int:
        """The map revision that this copy has reached. See `Map.revision`."""
        return self._follower.revision

    def wait_for(self, revision: int, timeout_s: Duration = 30.0) -> None:
        """Wait until the copy reaches a revision of the map.

        For example, `copy.wait_for(prices.put("tea", 3))` waits until that write is visible.

        Args:
            revision: The revision to wait for.
            timeout_s: Maximum time to wait, in seconds. Defaults to 30.

        Raises:
            TimedOut: The copy did not reach the revision in time.
            IslandShutDown: The island was shut down.
            InvalidArgument: An argument is invalid.
        """
        revision, timeout_s = integer("revision", revision, least=0), seconds_of(timeout_s)
        timeout_message = (
            f"the copy of map {self._name!r} did not reach revision {revision} in time"
        )
        follower = self._follower
        self._wait_until(
            follower, lambda: follower.revision >= revision, timeout_s, timeout_message
        )


class _MapFollower(CopyFollower):
    """Keeps each key's `(value, version)` row up to date."""

    def __init__(self, map: Any, decode: Convert) -> None:
        super().__init__()
        self._decode = decode
        self.revision = -1
        self._rows: Any = SortedDict()
        self._map = map

    def rows(self) -> Any:
        """Return the rows, or raise the error that ended the copy."""
        if self.ended is not None:
            raise self.ended.with_traceback(None)
        return self._rows

    # -- in the follower thread --------------------------------------------------------------

    def _open(self) -> Watch:
        watch: Watch = self._map.watch()
        return watch

    def _follow(self, watch: Watch) -> None:
        rows, revision = self._read_map()
        # The pages may reflect different points in time. The watch now has all changes
        # up to the last page.
        while changes := _pending_changes(watch):
            revision = max(revision, _apply(rows, changes, self._decode_or_error))
        with self.changed:
            self._rows, self.revision, self.last_error = rows, revision, None
            self.changed.notify_all()
        while (first := watch.next(None)) is not None:
            changes = [first, *_pending_changes(watch)]
            with self.changed:
                self.revision = max(self.revision, _apply(rows, changes, self._decode_or_error))
                self.changed.notify_all()

    def _read_map(self) -> tuple[Any, int]:
        """Return the map's rows and a lower bound on their revision."""
        revision = self._map.revision()
        rows = SortedDict(
            {
                key: (self._decode_or_error(value), version)
                for key, value, version in self._map.scan()
            }
        )
        return rows, revision

    def _decode_or_error(self, stored: Any) -> Any:
        """Decode a value. An error is returned, not raised, so that other keys stay readable."""
        try:
            return self._decode(stored)
        except UnreadableValue as error:
            return error


def _readable(row: tuple[Any, int]) -> tuple[Any, int]:
    """Return the row, or raise the `UnreadableValue` stored in place of its value."""
    if isinstance(row[0], UnreadableValue):
        raise row[0].with_traceback(None)
    return row


def _pending_changes(watch: Watch) -> list[Change]:
    """Return the changes that have already arrived.

    These include the changes from every call for which this process has received a response.
    """
    changes: list[Change] = []
    while len(changes) < _BATCH_CHANGES:
        try:
            change = watch.next(0)
        except TimedOut:
            break
        if change is None:
            break
        changes.append(change)
    return changes


def _apply(rows: Any, changes: list[Change], decode: Convert) -> int:
    """Apply changes, skipping rows that are newer, and return the last change's revision.

    Raises `ObjectReplaced`.
    """
    last = 0
    for change in changes:
        if change.event == RETIRED:
            raise ObjectReplaced  # a new map with this name restarts its revisions at 1
        event_name, *fields, version = change.event
        row = rows.get(change.key)
        if row is None or row[1] <= version:
            if event_name == "put":
                rows[change.key] = (decode(fields[0]), version)
            elif row is not None:
                del rows[change.key]
        last = version
    return last
