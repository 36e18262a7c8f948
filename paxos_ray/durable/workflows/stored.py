"""`Stored`, a step result that is passed by reference."""

from typing import Any

from paxos_ray.client.client import Client
from paxos_ray.client.home import home
from paxos_ray.client.live_iterator import limit_of
from paxos_ray.durable.calling import large_values
from paxos_ray.durable.workflows.run import note_pickled
from paxos_ray.handles.identified import Identified
from paxos_ray.machines.actors.runs.values import REFERENCES_MAP, digest_in, shared_prefix
from paxos_ray.machines.user_code.changed_classes import unpack_result
from paxos_ray.machines.values.checks import Duration
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import ValueLost


class Stored[T](Identified):
    """A reference to the result of a step with `by_reference=True`.

    The reference is small, so a replay does not read the value.

    When you pass a `Stored` as a step argument, it is replaced by its value, like an `ObjectRef` in
    Ray. It is not replaced when nested inside an argument such as a list, so call `get` there. Both
    `==` and step identity during replay use its `digest`.

    Attributes:
        size: The number of bytes that the value occupies on each voter.

    #### Lifetime

    The value lives as long as the run whose step created it, or any run that received the reference
    in its arguments, a signal or a step result. `continue_as_new` keeps the value only if the
    reference is in the arguments, or in the actor's attributes outside its collections.

    You can pass the reference to any process, send it in a message or store it in actor state, but
    doing so does not keep the value alive. To keep the value longer, put it in a `large_map`.
    """

    __slots__ = ("_client", "_key", "size")

    def __init__(self, client: Client, size: int, key: str) -> None:
        self._client = client
        self._key = key
        self.size = size

    def __repr__(self) -> str:
        return f"Stored({self.size:,} bytes, {self.digest[:8]})"

    def __reduce__(self) -> tuple[Any, ...]:
        note_pickled(self.digest)
        return Stored, (self._client, self.size, self._key)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Stored) and self.digest == other.digest

    def __hash__(self) -> int:
        return hash(self.digest)

    def _identifiers(self) -> tuple[object, ...]:
        return (self.digest,)

    @property
    def digest(self) -> str:
        """The digest of the value's bytes, in hex."""
        return digest_in(self._key)

    def get(self, *, timeout_s: Duration | None = None) -> T:
        """Fetch the value.

        This method blocks. Use `asyncio.to_thread` in a coroutine, and `await step(stored.get)` in
        a workflow method.

        Args:
            timeout_s: Maximum time to wait, in seconds. By default, there is no timeout.

        Returns:
            A new copy of the value.

        Raises:
            ValueLost: The run that held the value no longer exists.
            TimedOut: The value was not fetched in time.
            NoQuorum: The island is unavailable.
        """
        pickled = self._read(limit_of(timeout_s))
        with home.set(self._client):
            (value,), _ = unpack_result(pickled)
        return value  # type: ignore[no-any-return]

    def _read(self, limit_s: float | None = None) -> bytes:
        """Return the value, pickled as the only argument of a call."""
        deadline = Deadline(limit_s)
        query = REFERENCES_MAP, "map.get", (self._key,)
        reference = self._client.read(query, limit_s).result(limit_s)
        if reference is None:
            shared = REFERENCES_MAP, "map.prefix", (shared_prefix(self.digest), 1)
            rows, _ = self._client.read(shared, limit_s).result(limit_s)
            reference = next((value for _, value, _ in rows), None)
        if reference is None:
            raise ValueLost(
                f"{self!r} no longer has a value: its run was deleted, has expired (see "
                "keep_runs_s of island.actors), or has continued as new without it. Put values "
                "that must outlive their run into a large_map"
            )
        content = large_values.readable(reference)
        return large_values.read(self._client, content, deadline.timeout_s())
