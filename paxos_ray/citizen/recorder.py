"""Writes a citizen's record. Each input is written before its results leave the citizen."""

import threading
from pathlib import Path
from typing import TYPE_CHECKING, Any

from paxos_ray.core import Legislator
from paxos_ray.system.logs import log

if TYPE_CHECKING:
    from paxos_ray.recording.files import RecordFile
    from paxos_ray.recording.recorder import Recorder


class RecordingLock:
    """A citizen's lock, which flushes everything newly recorded when it is released.

    The citizen matters more than its record, so it continues without one if the record cannot be
    created or a write fails. After a failed write, the record ends at that point.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._recorder: Recorder | None = None
        self._file: RecordFile | None = None

    def __enter__(self) -> None:
        self._lock.acquire()

    def __exit__(self, *_: object) -> None:
        try:
            if self._recorder is not None:
                self._recorder.flush()
        finally:
            self._lock.release()

    @property
    def is_held(self) -> bool:
        """Whether any thread holds the lock."""
        return self._lock.locked()

    def wait_until_free(self, limit_s: float) -> bool:
        """Wait up to `limit_s` seconds for the lock to be free. Returns False on timeout."""
        is_free = self._lock.acquire(timeout=limit_s)
        if is_free:
            self._lock.release()
        return is_free

    def flush(self) -> None:
        """Write everything recorded so far. Call this before exiting with the lock held."""
        if self._recorder is not None:
            self._recorder.flush()

    def create_legislator(
        self, directory: str | None, id: str, cookie: str, stored: bool, **options: Any
    ) -> Legislator:
        """Create a Legislator that records to `directory`, if one is given.

        If `stored` is true, each start creates a new record. Can raise `RecordExists`.
        """
        if directory is None:
            return Legislator(id, **options)
        # Imported only if needed, so that other citizens start faster.
        from paxos_ray.recording.files import SUFFIX, RecordExists, RecordFile, safe_name
        from paxos_ray.recording.recorder import Recorder

        name = f"{safe_name(id)}.{safe_name(cookie)}"
        earlier = Path(directory).glob(f"{name}*{SUFFIX}") if stored else ()
        # An operator may have deleted some records, so their count is not the highest number.
        numbers = [path.stem.removeprefix(name).lstrip(".") or "1" for path in earlier]
        starts = 1 + max(map(int, filter(str.isdecimal, numbers)), default=0)
        path = Path(directory) / f"{name}{f'.{starts}' if starts > 1 else ''}{SUFFIX}"
        try:
            self._file = RecordFile(path)
        except RecordExists:
            raise
        except OSError as error:
            log.warning("citizen %s is not recorded: %s", id, error)
            return Legislator(id, **options)
        self._recorder = Recorder(id, to=self._append, **options)
        return self._recorder

    def _append(self, lines: bytes) -> None:
        if self._file is None:
            return
        try:
            self._file.append(lines)
        except OSError as error:
            log.warning(
                "stopped recording to %s because writing failed: %s", self._file.path, error
            )
            self._file = None
