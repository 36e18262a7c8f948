"""A voter's share of the lease that lets only one deputy act for a lost coordinator.

Only efficiency depends on it, so it is kept in memory. Two acting deputies would each start a
replacement for every lost citizen.
"""

import threading
import time


class ActingLease:
    """Grants the lease to one deputy at a time. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._holder = ""
        self._until = 0.0

    def claim(self, deputy: str, seconds: float) -> bool:
        """Grant or renew the lease for this many seconds, unless another deputy holds it."""
        with self._lock:
            now = time.monotonic()
            if deputy != self._holder and now < self._until:
                return False
            self._holder = deputy
            self._until = now + seconds
            return True
