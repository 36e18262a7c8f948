"""A copy of a replicated map, kept up to date in this process."""

from __future__ import annotations

from collections.abc import ItemsView, Iterator, Mapping, ValuesView
from typing import Any

from sortedcontainers import SortedDict

from paxos_ray.client.live_iterator import seconds_of
from paxos_ray.client.streams.event_buffer import Change
from paxos_ray.handles.follower import CopyFollower, LocalView, ObjectReplaced
from paxos_ray.handles.typed import Convert, UnreadableValue
from paxos_ray.handles.watch import Watch
from paxos_ray.machines.replica.registry import RETIRED
from paxos_ray.machines.values.argument_kinds import V
from paxos_ray.machines.values.checks import Duration, integer
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import TimedOut

_BATCH_CHANGES = 10_000  # changes that are applied together


class LocalCopy(LocalView, Mapping[str, V]):
    """A copy of a `Map` in this process. It follows the map in the background, usually within
    milliseconds, and is read without a call: `copy["tea"]`. Created by `Map.local_copy`.

    It has the methods of a `dict` for reading, in the order of the keys. Values are shared between
    readers: do not change them. All changes of one call or transaction appear together. If a value
    is not valid for the map's `of`, reading it raises `UnreadableValue`.

    When the map's island has ended, reading raises `IslandShutDown`. While the island does not
    answer, the copy stays as it is. Use it in a `with`, or end it with `close`.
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
        """All keys with their values, as they were at one moment. Unlike `dict(copy)`, this can be
        used while keys are deleted."""
        return {key: value for key, (value, _) in self.entries().items()}

    def entries(self) -> dict[str, tuple[V, int]]:
        """All keys with their values and versions, as they were at one moment."""
        rows = self._rows()
        for row in rows.values():
            _readable(row)
        return rows

    def _rows(self) -> dict[str, tuple[Any, int]]:
        with self._follower.changed:
            return dict(self._follower.rows())

    def items(self) -> ItemsView[str, V]:
        """The keys with their values, as they were at one moment."""
        return self.snapshot().items()

    def values(self) -> ValuesView[V]:
        """The values, as they were at one moment."""
        return self.snapshot().values()

    def __len__(self) -> int:
        return len(self._follower.rows())

    def version(self, key: str) -> int:
        """The version of a key; 0 if it is absent."""
        row = self._follower.rows().get(key)
        return 0 if row is None else int(row[1])

    @property
    def revision(self) -> int:
        """The revision of the map that this copy has. See `Map.revision`."""
        return self._follower.revision

    def wait_for(self, revision: int, timeout_s: Duration = 30.0) -> None:
        """Wait until the copy has this revision of the map: `copy.wait_for(prices.put("tea", 3))`
        waits for that change. Raises `TimedOut`, `IslandShutDown`, `InvalidArgument`."""
        revision, timeout_s = integer("revision", revision, least=0), seconds_of(timeout_s)
        timeout_message = (
            f"the copy of map {self._name!r} did not reach revision {revision} in time"
        )
        follower = self._follower
        self._wait_until(
            follower, lambda: follower.revision >= revision, timeout_s, timeout_message
        )


class _MapFollower(CopyFollower):
    """Keeps the rows, `(value, version)` by key, up to date."""

    def __init__(self, map: Any, decode: Convert) -> None:
        super().__init__()
        self._decode = decode
        self.revision = -1
        self._rows: Any = SortedDict()
        self._map = map

    def rows(self) -> Any:
        """The rows. Raises the error that has ended the copy."""
        if self.ended is not None:
            raise self.ended.with_traceback(None)
        return self._rows

    # -- in the thread -----------------------------------------------------------------------

    def _open(self) -> Watch:
        watch: Watch = self._map.watch()
        return watch

    def _follow(self, watch: Watch) -> None:
        rows, revision = self._read_map()
        # The pages may be of different moments. All changes up to the last one are here by now.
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
        """The rows of the map, and a revision that they have at least."""
        revision = self._map.revision()
        rows = SortedDict(
            {
                key: (self._decode_or_error(value), version)
                for key, value, version in self._map.scan()
            }
        )
        return rows, revision

    def _decode_or_error(self, stored: Any) -> Any:
        """The value for a row; or the error for its readers, so that other keys stay readable."""
        try:
            return self._decode(stored)
        except UnreadableValue as error:
            return error


def _readable(row: tuple[Any, int]) -> tuple[Any, int]:
    """The row. Raises `UnreadableValue` if it has that in place of a value."""
    if isinstance(row[0], UnreadableValue):
        raise row[0].with_traceback(None)
    return row


def _pending_changes(watch: Watch) -> list[Change]:
    """The changes that are here already, including those of all calls that this process has seen
    answered."""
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
    """Apply changes to the rows, unless these are newer. Returns the revision of the last one.
    Raises `ObjectReplaced`."""
    last = 0
    for change in changes:
        if change.event == RETIRED:
            raise ObjectReplaced  # a new map of this name counts its revisions from 1
        event_name, *fields, version = change.event
        row = rows.get(change.key)
        if row is None or row[1] <= version:
            if event_name == "put":
                rows[change.key] = (decode(fields[0]), version)
            elif row is not None:
                del rows[change.key]
        last = version
    return last
