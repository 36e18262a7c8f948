"""A gateway's readiness follows its ability to reach a majority."""

import asyncio
from types import SimpleNamespace

from paxos_ray import NoQuorum
from paxos_ray.gateway import ray_upstream
from paxos_ray.gateway.ray_channel import RelayCalls
from paxos_ray.machines.level import LEVEL
from paxos_ray.wire.signing import NO_SECRET
from tests.support.soon import until_async


def test_a_gateway_without_a_majority_dismisses_its_clients_but_takes_them_back(monkeypatch):
    monkeypatch.setattr(ray_upstream, "CHECK_INTERVAL_S", 0.01)
    monkeypatch.setattr(ray_upstream, "UNREACHABLE_AFTER_S", 0.2)
    monkeypatch.setattr(ray_upstream, "unseal", lambda _: SimpleNamespace(level=LEVEL, replies=b""))
    monkeypatch.setattr(ray_upstream, "decode_replies", lambda _: [SimpleNamespace(value={})])
    errors = []

    def ask(method, arguments, done):
        done(*((None, errors[0]) if errors else (b"", None)))

    async def lose_and_regain_majority():
        link = SimpleNamespace(relay=SimpleNamespace(ask=ask), fail_over=lambda *_: False)
        relay = RelayCalls(link, print)

        def send(request, done):
            if request.method == "read":
                relay.ask("read", request.arguments, done)
            else:
                done(SimpleNamespace(living=()), None)

        closed = asyncio.get_running_loop().create_future()
        channel = SimpleNamespace(relay=relay, send=send, closed=closed)
        upstream = ray_upstream.RayUpstream("shop", NO_SECRET)
        upstream._channel = channel
        checking = asyncio.create_task(upstream._check(channel))
        await until_async(lambda: upstream.problem is None)
        closed = channel.closed
        errors.append(NoQuorum("no majority"))
        await until_async(lambda: closed.done() and "majority" in (upstream.problem or ""))
        assert await upstream.open_channel() is channel
        errors.clear()
        await until_async(lambda: upstream.problem is None)
        checking.cancel()

    asyncio.run(lose_and_regain_majority())
