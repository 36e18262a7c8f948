"""Reads and digests the arguments of a group's schedules. See `data.equal_schedules`."""

from collections.abc import Callable
from functools import partial

from paxos_ray.client.client import Client
from paxos_ray.client.home import HomeClientScope
from paxos_ray.durable.calling.large_values import with_patience
from paxos_ray.durable.calling.port import call_store
from paxos_ray.durable.states.actor_class import ActorClass
from paxos_ray.handles.messages import TIMEOUT_S
from paxos_ray.machines.actors.calls import Store, query_of
from paxos_ray.machines.actors.schema.answers import TimerCall
from paxos_ray.machines.actors.schema.keys import decode_key
from paxos_ray.machines.actors.schema.rows import parser_of
from paxos_ray.machines.classes.call_digest import equality_digest
from paxos_ray.machines.classes.running_method import outside_workflow


class ScheduleReader:
    """The `StoredSchedules` for a host of `group`."""

    def __init__(
        self, client: Client, group: str, code: ActorClass, warn: Callable[[str], None]
    ) -> None:
        self._client = client
        self._group = group
        self._code = code
        self._warn = warn
        self._reported_methods: set[str] = set()

    def read_payloads(self, key: str) -> dict[int, bytes]:
        """See `StoredSchedules`. Blocks while the island is unavailable."""
        payloads: dict[int, bytes] = {}
        while page := self._read_page(key, first_id=max(payloads, default=0) + 1):
            payloads |= {timer.id: timer.payload for timer in page}
        return payloads

    def _read_page(self, key: str, first_id: int) -> list[TimerCall]:
        query = query_of(self._group, Store.wall_timer_calls, key, first_id)
        with outside_workflow():
            page = with_patience(partial(call_store, self._client, query, TIMEOUT_S))
        return list(map(parser_of(TimerCall), page))

    def digest_arguments(self, payload: bytes) -> bytes:
        """See `StoredSchedules`."""
        try:
            with HomeClientScope(self._client):
                return equality_digest(*self._code.arguments(payload))
        except Exception:  # noqa: BLE001 - such arguments are equal only if their pickles are
            return payload

    def report_duplicates(self, key: str, method: str, names: list[str]) -> None:
        """See `StoredSchedules`. Names one actor per method, because warnings are limited."""
        if method in self._reported_methods:
            return
        self._reported_methods.add(method)
        kept, duplicate, *_ = names
        self._warn(
            f"{self._group}[{decode_key(key)!r}] has {len(names)} equal schedules for {method}, "
            f"which an earlier release added, and all of them fire. Keep {kept!r} and cancel the "
            f"others, as in context().cancel({duplicate!r}). Other actors may have duplicates "
            "too: inspect lists their timers"
        )
