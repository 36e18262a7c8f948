"""The citizen's actor, whose methods verify calls and sign answers, see `transport.rpc`. The
methods of the hot path do that themselves: one citizen's answer goes to the next one as it is, with
the signature of its writer."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import ray

from paxos_ray.citizen.citizen import Citizen
from paxos_ray.citizen.large_values import VALUES
from paxos_ray.client.event_loop import start_loop
from paxos_ray.lines.server import LineMethod, LineServer, Respond
from paxos_ray.machines.classes.running_method import own_island
from paxos_ray.released_names import keep_names
from paxos_ray.serving.event_feed import WATCH_GROUP, WATCH_THREADS
from paxos_ray.serving.queries import QUERY_GROUP, QUERY_THREADS
from paxos_ray.transport.line_rpc import ECHO, called_by_line, in_thread_of, passed_by_line
from paxos_ray.transport.rpc import pack_answer, signed_methods, unpack
from paxos_ray.wire.errors import NotAdmitted
from paxos_ray.wire.reports import LineAddress

log = logging.getLogger("paxos_ray")

LIMIT_S = 5.0
"""How long it may take to open the port for lines, in seconds."""

GIVE, REQUEST, REPLY, SETTLE, SETTLED = "give>", "receive>", "receive<", "settle>", "settle<"
"""The purposes of signatures: what is signed for one is not accepted for another."""


@signed_methods
class CitizenActor(Citizen):
    """The actor. Its frequent methods can also be called by lines."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        own_island[:] = filter(None, [self._settings.island])
        if self._door is not None and self._settings.lines:
            # Ray makes a subclass of this one, with a wrapper around each method. That costs a lot,
            # as the methods call each other.
            plain = object.__new__(CitizenActor)
            plain.__dict__ = self.__dict__  # the same citizen
            own = self._credentials
            # Long polls have threads of their own, so that reads never wait for them.
            threads = {"look": ThreadPoolExecutor(QUERY_THREADS, QUERY_GROUP)}
            threads |= {
                "extract": threads["look"],
                "watch": ThreadPoolExecutor(WATCH_THREADS, WATCH_GROUP),
            }
            turn = called_by_line(own, "turn", plain._take_calls)
            methods: dict[str, LineMethod] = {
                ECHO: lambda argument, answer: answer(argument, None),
                "turn": partial(plain._turn_by_line, turn),
                "sent": called_by_line(own, "sent", plain._take_replies),
                "unreachable": called_by_line(own, "unreachable", plain._take_deaths),
                "fetch_small": called_by_line(own, "fetch_small", self._snapshots.fetch_small),
                "restore": called_by_line(own, "restore", partial(Citizen.restore, plain)),
                "receive": passed_by_line(own, "receive", plain._receive_by_line),
            }
            for name, pool in threads.items():
                method = partial(getattr(Citizen, name), plain)
                methods[name] = in_thread_of(pool, called_by_line(own, name, method))
            self._line = open_lines(self._door[0], self._settings.ports, methods)

    def give(self, round: bytes | None = None, *_: object) -> Any:
        """See `Citizen.give`; each request is signed."""
        requests = super().give(self._verified(GIVE, round))
        if isinstance(requests, list):
            return [None if each is None else self._sign(REQUEST, each) for each in requests]
        return None if requests is None else self._sign(REQUEST, requests)

    def receive(self, request: bytes | None = None, *_: object) -> bytes | None:
        """See `Citizen.receive`."""
        if request is None:
            return None
        reply = super().receive(self._verified(REQUEST, request))
        return None if reply is None else self._sign(REPLY, reply)

    def _turn_by_line(self, turn: LineMethod, signed: bytes, answer: Respond) -> None:
        turn(signed, answer)
        self._settle()  # the leader writes its entries while its pulse is on its way

    def _receive_by_line(self, request: bytes, answer: Respond) -> None:
        super().receive(request, lambda reply: answer(reply, None))

    def settle(self, round: bytes | None = None, *replies: bytes | None) -> bytes:
        """See `Citizen.settle`. A reply with a wrong signature counts as lost."""
        told = self._verified(SETTLE, round)
        return self._sign(SETTLED, super().settle(told, *map(self._reply, replies)))

    def fetch(  # type: ignore[override]
        self, signed: bytes | None = None, *_: object
    ) -> list[Any] | int | None:
        """See `Citizen.fetch`. The snapshot is signed, the references to it are not."""
        return super().fetch(*unpack(self._credentials, "fetch", signed))

    def restore(  # type: ignore[override]
        self, signed: bytes | None = None, reference: list[Any] | None = None, *_: object
    ) -> bytes:
        """See `Citizen.restore`. The references are an argument of their own, so that Ray sees
        them."""
        owner, known = unpack(self._credentials, "restore", signed)
        turn = super().restore(owner, known, [] if reference is None else reference)
        return pack_answer(self._credentials, "restore", turn)

    @ray.method(concurrency_group=VALUES)
    def keep_piece(  # type: ignore[override]
        self, signed: bytes | None = None, piece: bytes = b"", *_: object
    ) -> bytes:
        """See `KeepingValues.keep_piece`. The piece is an argument of its own, so that it can be a
        reference. It needs no signature, because its value is compared with the content's id."""
        content, number = unpack(self._credentials, "keep_piece", signed)
        return pack_answer(
            self._credentials, "keep_piece", super().keep_piece(content, number, piece)
        )

    @ray.method(concurrency_group=VALUES)
    def read_piece(self, signed: bytes | None = None, *_: object) -> bytes | None:  # type: ignore[override]
        """See `KeepingValues.read_piece`. The answer is not signed, for the same reason."""
        return super().read_piece(*unpack(self._credentials, "read_piece", signed))

    def _reply(self, signed: bytes | None) -> Any:
        try:
            return None if signed is None else self._verified(REPLY, signed)
        except NotAdmitted:
            return None

    def _verified(self, purpose: str, signed: bytes | None) -> Any:
        return self._credentials.verify(purpose, signed)

    def _sign(self, purpose: str, sealed: bytes) -> bytes:
        return self._credentials.sign(purpose, sealed)


def open_lines(
    host: str, ports: tuple[int, int] | None, methods: Mapping[str, LineMethod]
) -> LineAddress | None:
    """Serve these methods at this address of the machine, on a port of this range (None: any).
    Returns the address for callers; None if there is no port, so that they have to use Ray."""
    try:
        listening = LineServer(methods).listen(host, ports)
        return asyncio.run_coroutine_threadsafe(listening, start_loop("lines")).result(LIMIT_S)
    except (OSError, TimeoutError) as error:
        log.warning("there will be no lines to this citizen: %s", error)
        return None


keep_names(__name__)

# Methods that release 0.3.0 lacks are pickled with their code, not by name, so that its programs
# can load the class. See `transport.rpc._door`.
for _name in ("checkpoint_objects", "finish_restore", "pause_writes"):
    getattr(CitizenActor, _name).__qualname__ = _name
