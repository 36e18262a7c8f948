"""A client turns to the deputy as soon as the coordinator announces its restart."""

import asyncio
from concurrent.futures import Future
from unittest.mock import Mock

from paxos_ray.client.interfaces import ProcessEnded
from paxos_ray.client.retries import Retries
from paxos_ray.coordinator.relaying.leader_queue import _restarting_error
from paxos_ray.lines.errors import decode_error, encode_error
from paxos_ray.transport.failover import CHECK_AFTER_S, Failover


def test_a_client_leaves_a_coordinator_that_is_about_to_restart():
    coordinator = Mock(line=None)
    answered = Future()
    answered.set_result(1)
    coordinator.alive.remote().future.side_effect = [answered, Future()]
    failover = Failover("shop", coordinator)
    failover.deputies = {"deputy": Mock()}
    assert not failover.choose_relay(CHECK_AFTER_S, lost=False)
    link = Mock(relay=coordinator, fail_over=failover.choose_relay, end=lambda: None)
    retries = Retries(Mock(link=link), Mock(open=[], overdue=lambda now: []), lambda: 0.0)

    retries.failed(Mock(), decode_error(encode_error(_restarting_error())), coordinator)
    assert failover.relay is failover.deputy
    retries.retry_overdue()
    assert failover.relay is failover.deputy, "its earlier answer no longer counts"


def test_a_client_leaves_a_deputy_that_was_replaced():
    coordinator = Mock(line=None)
    coordinator.alive.remote().future.side_effect = Future  # its checks are answered too late
    failover = Failover("shop", coordinator)
    failover.deputies = {"deputy": (deputy := Mock())}
    assert failover.choose_relay(0.0, lost=True)
    link = Mock(coordinator=coordinator, relay=deputy, end=lambda: None)
    link.fail_over = failover.choose_relay
    retries = Retries(Mock(link=link), Mock(open=[], overdue=lambda now: []), lambda: 0.0)

    async def fail():
        retries.failed(Mock(), ProcessEnded("it was killed"), deputy)

    asyncio.run(fail())
    assert failover.relay is coordinator
