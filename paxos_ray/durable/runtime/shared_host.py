"""What the parts of a `HostService` need to use its `Host` from any thread."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any, NamedTuple

from paxos_ray.client.client import Client
from paxos_ray.durable.data.protocol import ActorName
from paxos_ray.durable.host.host import Host
from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.runtime.detached.process_waits import awaited_runs_of
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.workflows.steps import Attempt


class SharedHost(NamedTuple):
    """A `host` and the `lock` that guards it.

    `wake` makes the host flush, and `is_serving` returns False once it has stopped.
    """

    client: Client
    runner: Runner
    host: Host
    lock: AbstractContextManager[Any]
    wake: Callable[[], None]
    is_serving: Callable[[], bool]

    @contextmanager
    def changing(self) -> Iterator[Host]:
        """Hold the lock inside the `with` block, and then make the host flush."""
        with self.lock:
            yield self.host
        self.wake()

    def awaited_by(self, work: Turn | Attempt) -> list[ActorName]:
        """Return the actors that a turn or an attempt is waiting for."""
        context = self.runner.running.get(work) if isinstance(work, Turn) else work.context
        if context is not None:
            return list(context._awaited_actors())  # noqa: SLF001 - internal API
        return [] if isinstance(work, Turn) else awaited_runs_of(work)
