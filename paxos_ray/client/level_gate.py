"""Keeps a client from using an island whose feature level is below `OLDEST_SERVED`.

Callers take all features up to that level for granted. Each answer of the leader has the island's
level, and a client writes nothing before the answer that opens its session. So it is enough to
look at the answers, which costs no call. A lower level has one of two reasons:

- The island was stored by an old release, and has just been launched by a newer one. Its
  coordinator raises the level in a moment, so the client drops the answer and repeats the call.
- Its processes are of an old release. Then the client is closed with `UpgradeNeeded`.

Only the processes can tell which it is, so they are asked after each such answer.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from paxos_ray.client.event_loop import in_thread
from paxos_ray.machines.level import OLDEST_SERVED
from paxos_ray.retry import spawn
from paxos_ray.wire.errors import UpgradeNeeded

log = logging.getLogger("paxos_ray")


class LevelGate:
    """Decides for one client whether an answer may be used. For its event loop only.

    `refuse_older` raises `UpgradeNeeded` if the island's processes are too old, and may block. That
    error is given to `close`. Otherwise `resume` is called, and the client may repeat its calls."""

    def __init__(
        self,
        refuse_older: Callable[[], None],
        close: Callable[[Exception], None],
        resume: Callable[[], None],
    ) -> None:
        self.is_asking = False
        """Whether the processes are being asked. The client makes no calls meanwhile."""
        self._refuse_older = refuse_older
        self._close = close
        self._resume = resume

    def admits(self, level: int) -> bool:
        """Whether an answer with this level may be used. If not, the processes are asked."""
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
        except Exception as error:  # noqa: BLE001 - they are asked again after the next answer
            log.debug("the island's processes did not say their release: %s", error)
        self.is_asking = False
        self._resume()
