"""Operations on `examples/shop` that `test_shop.py` runs in a client without the shop's code."""

import os
import signal
from contextlib import suppress
from importlib.util import find_spec
from typing import Any

import ray

import paxos_ray
from tests.support.soon import until


def _orders(island: str) -> Any:
    return paxos_ray.attach(island).actors("orders")


def has_application() -> bool:
    """Return whether this process or a Ray worker can import the shop."""
    return bool(find_spec("shop") or ray.get(ray.remote(lambda: find_spec("shop")).remote()))


def place(island: str, customer: str, count: int = 1) -> str:
    """Order ropes, and return the quote."""
    run = _orders(island)[customer].place.options(run_id="order").start("rope", count)
    return next(run.follow()).value


def approve(island: str, customer: str) -> None:
    _orders(island).run(customer, "order").signal("approval", True)


def outcome(island: str, customer: str) -> int | str:
    """Return the amount the order billed, in cents, or its error."""
    run = _orders(island).run(customer, "order")
    until(lambda: run.status().state in ("completed", "failed", "paused"), run.status)
    return run.status().error or run.result()


def attributes(island: str, customer: str) -> dict[str, Any]:
    """Return an actor's attributes after the current code has loaded and stored it."""
    run = _orders(island)[customer].place.start("rope", 1)
    run.signal("approval", False)
    run.result()
    return _orders(island).inspect(customer).attributes


def kill_hosts(island: str) -> None:
    for host in _orders(island).status().hosts:
        if host.pid is not None:
            with suppress(ProcessLookupError):
                os.kill(host.pid, signal.SIGKILL)


def address_of_host(island: str) -> str:
    """Return the address of a node that runs a host."""
    hosts = until(lambda: [host for host in _orders(island).status().hosts if host.node_id])
    (node,) = (node for node in ray.nodes() if node["NodeID"] == hosts[0].node_id)
    return node["NodeManagerAddress"]
