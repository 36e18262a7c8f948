"""An island with a pinned run that moves between a process and the cluster.

Tests run these functions in a client through `Client.call`.
"""

import paxos_ray
from tests.support.soon import SOON_S, until


def greeter(greeting: str) -> type:
    """Return a version of the class that uses the given greeting."""

    class Greeter:
        @paxos_ray.workflow(pinned=True)
        async def greet(self) -> str:
            return f"{greeting}, {await paxos_ray.context().receive('name')}"

    return Greeter


def begin_embedded(name: str, storage: str) -> None:
    """Leave two runs of the first version open, and deploy a second version."""
    island = paxos_ray.embed(name, storage=storage)
    greeters = island.actors("greeters", greeter("Hello"), hosts=1)
    for key in ("Ann", "Bob"):
        run = greeters[key].greet.options(run_id="1").start()
        until(lambda run=run: run.status().state == "waiting")
    island.actors("greeters", greeter("Good day"), hosts=1)
    island.shutdown()


def finish(name: str, key: str) -> str:
    """Deploy the second version, then signal an open run and return its result."""
    run = paxos_ray.attach(name).actors("greeters", greeter("Good day"), hosts=1).run(key, "1")
    run.signal("name", key)
    result: str = run.result(SOON_S)
    return result


def back_up(name: str, path: str) -> None:
    """Write a backup on this machine."""
    paxos_ray.attach(name).backup(path)


def finish_embedded(name: str, storage: str, backup: str | None, key: str) -> str:
    """Call `finish` on an embedded island."""
    island = paxos_ray.embed(name, storage=storage, from_backup=backup, hold=False)
    try:
        return finish(name, key)
    finally:
        island.shutdown()
