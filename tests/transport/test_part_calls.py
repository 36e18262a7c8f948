"""The requests of a copy, over real lines and without Ray."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.interfaces import ProcessLost
from paxos_ray.lines.server import LineServer
from paxos_ray.transport import part_calls
from paxos_ray.transport.line_rpc import ServedMethod, line_methods
from paxos_ray.transport.part_calls import MAX_LINES, PartCalls
from paxos_ray.wire.errors import RayNotInitialised
from paxos_ray.wire.requests import PART_INTERVAL_S, READ_PART, FetchSnapshot, ReadPages
from paxos_ray.wire.signing import NO_SECRET
from tests.support.soon import SOON_S, until

PART = ReadPages(ticket=b"ticket", digests=())


class Donor:
    """Responds to each request with the route that it took."""

    credentials = NO_SECRET

    def __init__(self):
        self.address = None
        self.introductions = 0
        self.is_away = False
        self.may_answer = threading.Event()
        self.may_answer.set()
        self.pool = ThreadPoolExecutor(1)
        self.servers = []
        self.introduce = SimpleNamespace(remote=lambda _: SimpleNamespace(get=self._introduction))

    def listen(self):
        served = ServedMethod(lambda *_: self.may_answer.wait() and "line", pool=self.pool)
        self.servers.append(LineServer(line_methods(NO_SECRET, {READ_PART: served})))
        listening = self.servers[-1].listen("127.0.0.1", None)
        self.address = asyncio.run_coroutine_threadsafe(listening, shared_loop()).result(SOON_S)

    def request(self, _):
        return SimpleNamespace(get=lambda _: "ray")

    def _introduction(self, _):
        self.introductions += 1
        if self.is_away:
            raise ProcessLost
        return SimpleNamespace(line=self.address)


@pytest.fixture
def donor():
    donor = Donor()
    yield donor
    donor.may_answer.set()
    donor.pool.shutdown()
    for server in donor.servers:
        shared_loop().call_soon_threadsafe(server.close)


@pytest.fixture(autouse=True)
def pauses(monkeypatch):
    """The pauses of the caller, whose clock stands still."""
    pauses = []
    clock = SimpleNamespace(monotonic=lambda: 0.0, sleep=pauses.append)
    monkeypatch.setattr(part_calls, "time", clock)
    monkeypatch.setattr(part_calls, "LINE_TIMEOUT_S", SOON_S)
    monkeypatch.setattr("paxos_ray.transport.peer.CONNECT_TIMEOUT_S", SOON_S)
    return pauses


def ways(calls, count, request=PART):
    return [calls.request(request).get(SOON_S) for _ in range(count)]


def test_all_parts_but_the_first_use_one_line_that_closes_with_the_copy(donor, pauses):
    donor.listen()
    calls = PartCalls(donor)
    assert ways(calls, 4) == ["ray", "line", "line", "line"]
    assert ways(calls, 1, FetchSnapshot(number=1)) == ["ray"]
    assert (donor.introductions, pauses) == (1, [])
    line = calls._line
    del calls
    until(line.closed.done)


def test_parts_that_go_by_ray_have_pauses_between_them(donor, pauses):
    assert ways(PartCalls(donor), 4) == ["ray"] * 4
    assert (donor.introductions, pauses) == (1, [PART_INTERVAL_S] * 3)


def test_a_donor_that_was_away_gets_a_line_when_it_is_back(donor):
    calls = PartCalls(donor)
    donor.is_away = True
    assert ways(calls, MAX_LINES + 2) == ["ray"] * (MAX_LINES + 2)
    donor.is_away = False
    donor.listen()
    assert ways(calls, 1) == ["line"]


def test_a_lost_line_leaves_its_request_to_ray_and_is_replaced(donor):
    donor.listen()
    calls = PartCalls(donor)
    ways(calls, 2)
    donor.may_answer.clear()
    call = calls.request(PART)
    shared_loop().call_soon_threadsafe(calls._line.close)
    assert call.get(SOON_S) == "ray"
    donor.may_answer.set()
    assert ways(calls, 1) == ["line"]


def test_a_copy_whose_lines_stay_silent_continues_over_ray(donor):
    donor.listen()
    donor.may_answer.clear()
    calls = PartCalls(donor)
    ways(calls, 1)
    for _ in range(MAX_LINES):
        assert calls.request(PART).get(0) == "ray"
        until(calls._line.closed.done)
    assert ways(calls, 1) == ["ray"]


def test_a_response_after_ray_shuts_down_is_dropped(donor):
    donor.listen()
    calls = PartCalls(donor)
    ways(calls, 1)
    donor.may_answer.clear()
    call = calls.request(PART)
    call._future.set_exception(RayNotInitialised("ended"))  # as `ray_shutdown.leave` does
    with pytest.raises(RayNotInitialised):
        call.get(SOON_S)
    donor.may_answer.set()
    assert ways(calls, 1) == ["line"]  # so the first answer has come, and has logged no error
