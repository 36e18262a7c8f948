"""Prevents a client from using an island whose feature level is below `OLDEST_SERVED`.

Callers assume that all features up to that level are available. Every response from the leader
includes the island's level, and a client writes nothing until it receives the response that opens
its session. Checking the responses is therefore enough, and needs no extra call. A lower level has
two possible causes:

- The island was stored by an old release and has just been launched by a newer one. Its coordinator
  is about to raise the level, so the client discards the response and retries the call.
- The island's processes run an old release. The client is then closed with `UpgradeNeeded`.

Only the processes can tell these cases apart, so they are queried after every such response.
"""

from collections.abc import Callable

from paxos_ray.client.event_loop import in_thread
from paxos_ray.machines.level import OLDEST_SERVED
from paxos_ray.retry import spawn
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import UpgradeNeeded


class LevelGate:
    """Decides whether a client may use a response. Use it only on the client's event loop.

    Args:
        refuse_older: Raises `UpgradeNeeded` if the island's processes are too old. May block.
        close: Called with that error.
        resume: Called after the check, so that a client that is still open can retry its calls.
    """

    def __init__(
        self,
        refuse_older: Callable[[], None],
        close: Callable[[Exception], None],
        resume: Callable[[], None],
    ) -> None:
        self.is_asking = False
        """Whether the processes are being queried. The client makes no calls in the meantime."""
        self._refuse_older = refuse_older
        self._close = close
        self._resume = resume

    def admits(self, level: int) -> bool:
        """Return whether a response at `level` may be used. If not, query the processes."""
        if level >= OLDEST_SERVED:
            return True
        if not self.is_asking:
            self.is_asking = True
            spawn(self._ask())
        return False

    async def _ask(self) -> None:
        try:
            await in_thread(self._refuse_older)
        except UpgradeNeeded as refusal:
            self._close(refusal)
        except Exception as error:  # noqa: BLE001 - retried after the next response
            log.debug("the island's processes did not report their release: %s", error)
        self.is_asking = False
        self._resume()
