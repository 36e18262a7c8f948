"""`Actors`, the handle of a group of durable actors."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import Any, Generic, TypeVar

from paxos_ray.client.client import Client
from paxos_ray.client.progress import display
from paxos_ray.durable.handles import ActorHandle, ActorMethod
from paxos_ray.durable.inspection import ActorInspection, inspection_of
from paxos_ray.durable.protocol import DELETE
from paxos_ray.durable.status import ActorsStatus, status_of
from paxos_ray.handles.messages import Messages
from paxos_ray.machines.errors import InvalidClass, island_held
from paxos_ray.machines.standard.actor_answers import Inspection, Summary, start_error_in
from paxos_ray.machines.standard.actor_keys import SLOTS, ActorKey, decode_key, encode_key
from paxos_ray.machines.standard.actor_rows import DeadMail
from paxos_ray.machines.standard.map import prefix_end
from paxos_ray.machines.values.checks import Duration, integer, native, seconds
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import InvalidArgument, Superseded, TimedOut

T = TypeVar("T")

PAGE_KEYS = 1_000
"""The default number of keys in a page."""

_POLL_INTERVAL_S = 0.02
_REMINDER_INTERVAL_S = 2.0


class Actors(Messages, Generic[T]):
    """A group of durable actors of the class `T`, made by `Island.actors`. `carts[key]` is the
    handle of one, by a text, an integer or a UUID; its first call creates it. `key in carts`,
    `len(carts)` and iterating concern the keys of those that exist.

    The handle can be passed to tasks and actors. `island.retire(name)` deletes all its actors."""

    _kind = "actors"

    def __init__(self, client: Client, name: str) -> None:
        super().__init__(client, name)
        self.name = name
        """The name of the group."""

    def __repr__(self) -> str:
        return f"Actors({self.name!r} of island {self._client.island!r})"

    def __reduce__(self) -> tuple[Any, ...]:
        return Actors, (self._client, self.name)

    def __getitem__(self, key: ActorKey) -> ActorHandle[T]:
        return ActorHandle(self._client, self.name, encode_key(key))

    def __contains__(self, key: ActorKey) -> bool:
        encoded = encode_key(key)
        return bool(self._read("count", encoded, encoded + "\0"))

    def __len__(self) -> int:
        return self.count()

    def __bool__(self) -> bool:
        return True

    def __iter__(self) -> Iterator[ActorKey]:
        return self.scan()

    def count(self, prefix: str | None = None) -> int:
        """The number of actors, or of those whose key is a text that begins with `prefix`."""
        count: int = self._read("count", *_bounds(prefix))
        return count

    def keys(
        self, prefix: str | None = None, *, after: ActorKey | None = None, limit: int = PAGE_KEYS
    ) -> list[ActorKey]:
        """One page of keys, in order: integers, texts, UUIDs. It has the first `limit` that come
        after the key `after`. With `prefix`, it only has texts that begin with it."""
        start, end = _bounds(prefix)
        if after is not None:
            start = max(start, encode_key(after) + "\0")
        return list(map(decode_key, self._read("keys", start, end, integer("limit", limit, 1))))

    def scan(self, prefix: str | None = None) -> Iterator[ActorKey]:
        """All keys, or those with a prefix, read page by page."""
        page = self.keys(prefix)
        while page:
            yield from page
            page = self.keys(prefix, after=page[-1]) if len(page) == PAGE_KEYS else []

    def delete(self, key: ActorKey, *, timeout_s: Duration | None = None) -> None:
        """Delete an actor and its timers, after the calls that it has already. None of its code
        runs. Another call or message creates a new one."""
        ActorMethod(self._client, self.name, encode_key(key), DELETE).remote().result(timeout_s)

    def inspect(self, key: ActorKey) -> ActorInspection | None:
        """The stored attributes, timers and waiting messages of an actor; None if it has none. This
        does not create the actor, needs neither its class nor a host, and runs none of its code."""
        found: Inspection = self._read("inspect", encode_key(key))
        if found["state"] is None and not found["timers"] and not found["messages"]:
            return None
        return inspection_of(key, found, self._read("deployment", ["class", "layouts"]))

    def status(self) -> ActorsStatus:
        """The numbers of actors and messages, and the hosts."""
        return status_of(self.name, self._read("summary"))

    def scale(
        self, hosts: int, *, timeout_s: Duration = 120.0, progress: bool | None = None
    ) -> None:
        """Set the number of hosts, and wait until they serve. No call is lost meanwhile.

        `progress` is as for `Island.scale`. Raises `TimedOut` after `timeout_s` seconds, and
        scaling goes on; `Superseded`, `InvalidArgument`, `IslandHeld`, and `InvalidClass` if a host
        cannot start."""
        hosts, limit_s = check_hosts(hosts), seconds("timeout_s", timeout_s)
        self._write("scale", hosts)

        def is_done(summary: Summary) -> bool:
            if summary["wanted"] != hosts:
                raise Superseded(
                    f"{self.name!r} were scaled to {summary['wanted']} hosts meanwhile"
                )
            return summary["settled"]

        self.await_hosts(is_done, None, Deadline(limit_s), progress)

    def await_hosts(
        self,
        is_done: Callable[[Summary], bool],
        version: int | None,
        deadline: Deadline,
        progress: bool | None,
    ) -> None:
        """For this package: wait until the store's summary `is_done`. Raises `TimedOut`,
        `IslandHeld`, and `InvalidClass` if a host of `version`, by default the current one, cannot
        start."""
        next_reminder = Deadline(0)
        with display(f"hosts of {self.name!r}", progress) as show:
            while True:
                summary: Summary = self._read("summary")
                if summary.get("held"):
                    raise island_held()
                failed = start_error_in(summary)
                if failed and failed.version == (version or summary["version"]):
                    is_current = failed.version == summary["version"]
                    why = failed.error + ("" if is_current else ". The earlier code goes on")
                    raise InvalidClass(f"a host of {self.name!r} cannot start: {why}")
                if is_done(summary):
                    return
                if next_reminder.expired:  # the coordinator may not know of the change yet
                    self._client.link.hosts.supervise()
                    next_reminder = Deadline(_REMINDER_INTERVAL_S)
                hosts = status_of(self.name, summary).hosts
                ready = sum(host.pid is not None and not host.outdated for host in hosts)
                show(state := f"{ready} of {summary['wanted']} are ready")
                if deadline.expired:
                    raise TimedOut(
                        f"the hosts of {self.name!r} are still starting: {state}. Check that the "
                        "cluster has free resources for their ray_options, or raise timeout_s if "
                        "Ray is still installing their runtime_env"
                    )
                time.sleep(_POLL_INTERVAL_S)

    def _describe(self, target: str, content: Any) -> tuple[Any, Any, dict[str, Any]]:
        return decode_key(target), *self._unpack(DeadMail._make(content).payload)


def check_hosts(hosts: object) -> int:
    """The number of hosts. Raises `InvalidArgument`."""
    count = integer("hosts", hosts, 1)
    if count > SLOTS:
        raise InvalidArgument(f"hosts must be at most {SLOTS}, not {count}")
    return count


def _bounds(prefix: str | None) -> tuple[str, str | None]:
    """The range of the encoded keys with this prefix."""
    if prefix is None:
        return "", None
    text = native(prefix)
    if type(text) is not str:
        raise InvalidArgument(f"prefix must be a text, not {prefix!r}")
    return "s" + text, prefix_end("s" + text)
