"""Runs operations on an fsspec filesystem with a timeout, and reopens dead connections.

fsspec has no common timeout: s3fs retries for minutes, and SFTP waits forever. Each operation
therefore runs in a worker thread, which the caller abandons if the store stops responding. Workers
are reused because fsspec caches a connection for each thread.
"""

import asyncio
import errno
import threading
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, wait
from contextlib import suppress
from functools import partial
from queue import SimpleQueue
from typing import Any

from paxos_ray.system.fork_safety import ForkStep, on_fork
from paxos_ray.wire.errors import StorageError

_LISTING_RETRIES = 20
_LISTING_RETRY_DELAY_S = 0.05
_MAX_IDLE_S = 60.0  # firewalls silently drop idle connections
_MAX_TRANSFER_S = 3600.0  # without reported progress, even if the store responds to probes
_MIN_BYTES_PER_S = 10_000
_POLL_INTERVAL_S = 1.0
_SMALL_REQUESTS = "info", "rm_file", "call_s3"

_REJECTIONS = FileNotFoundError, PermissionError, StorageError
"""Errors that a new connection would not fix."""


class _Abandoned(BaseException):
    """Stops an operation whose caller has given up. Retry loops must not catch it."""


class Request:
    """One operation's access to the filesystem for `url`.

    `path` is the URL's path within `filesystem`.
    """

    def __init__(self, url: str, timeout_s: float) -> None:
        self.url, self.timeout_s = url, timeout_s
        self.filesystem: Any = None
        self.path = ""
        self.progress_at = self._transferred_at = time.monotonic()
        self.is_abandoned = False

    @property
    def protocols(self) -> set[str]:
        """The fsspec protocol names for this filesystem."""
        names = self.filesystem.protocol
        return {names} if isinstance(names, str) else set(names)

    @property
    def is_async(self) -> bool:
        """Whether the filesystem runs on fsspec's event loop.

        Such filesystems manage their own connections.
        """
        return bool(getattr(type(self.filesystem), "async_impl", False))

    def report_progress(self, *_: object, **__: object) -> None:
        """Restart the timeout, or stop the operation if it has already timed out."""
        if self.is_abandoned and not self.is_async:  # `run` cancels coroutines
            raise _Abandoned
        self.progress_at = self._transferred_at = time.monotonic()

    def call(self, method: str, *args: Any, sent_bytes: int | None = None, **options: Any) -> Any:
        """Call a filesystem method. `sent_bytes` is the size of an upload."""
        self.report_progress()
        if not self.is_async:
            call = partial(getattr(self.filesystem, method), *args, **options)
            is_listing = "webdav" in self.protocols and method in ("ls", "info")
            return self._list_webdav(call) if is_listing else call()
        coroutine = getattr(self.filesystem, f"_{method}")(*args, **options)
        return self.run(coroutine, self._patience_s(method, sent_bytes))

    def _list_webdav[T](self, call: Callable[[], T]) -> T:
        """Repeat a listing that the server aborts, as rclone does if a file disappears meanwhile.

        The status has been sent by then, so the only sign is malformed XML.
        """
        from xml.etree.ElementTree import ParseError

        for _ in range(_LISTING_RETRIES):
            with suppress(ParseError):
                return call()
            time.sleep(_LISTING_RETRY_DELAY_S)
            self.report_progress()
        return call()

    def _patience_s(self, method: str, sent_bytes: int | None) -> float:
        """Return how long past the timeout a healthy call may report no progress."""
        reports_each_block = method == "get_file" and "s3" in self.protocols
        if reports_each_block or method in _SMALL_REQUESTS:
            return 0.0
        if sent_bytes is None:
            return _MAX_TRANSFER_S
        return min(_MAX_TRANSFER_S, sent_bytes / _MIN_BYTES_PER_S)

    def run[T](self, coroutine: Coroutine[Any, Any, T], patience_s: float = _MAX_TRANSFER_S) -> T:
        """Run a coroutine of an async filesystem, and cancel it if the caller gives up.

        These filesystems report progress only after many megabytes, if at all. To tell a slow
        network from a hung store, small probe requests count as progress for `patience_s`."""
        if self.is_abandoned:
            coroutine.close()
            raise _Abandoned
        loop = self.filesystem.loop
        result = asyncio.run_coroutine_threadsafe(coroutine, loop)
        probes = asyncio.run_coroutine_threadsafe(self._probe(patience_s), loop)
        try:
            while not self.is_abandoned:
                if wait([result], _POLL_INTERVAL_S).done:
                    return result.result()
            raise _Abandoned
        finally:
            result.cancel()
            probes.cancel()

    async def _probe(self, patience_s: float) -> None:
        while True:
            await asyncio.sleep(self.timeout_s / 4)
            if time.monotonic() - self._transferred_at < patience_s:
                self.filesystem.invalidate_cache()
                with suppress(Exception):
                    with suppress(*_REJECTIONS):
                        await self.filesystem._info(self.path)  # noqa: SLF001 - fsspec's async API
                    self.progress_at = time.monotonic()


def perform[T](url: str, operation: Callable[[Request], T], timeout_s: float) -> T:
    """Run an idempotent operation on the filesystem of `url` and return its result.

    Raises the filesystem's errors, or `StorageError` with `errno.ETIMEDOUT` after `timeout_s`
    without progress. A request that was already sent may still take effect."""
    _import_filesystem(url)
    request = Request(url, timeout_s)
    try:
        worker = _idle_workers.pop()
    except IndexError:
        worker = _Worker()
    result = worker.submit(request, operation)
    try:
        while not wait([result], min(_POLL_INTERVAL_S, timeout_s / 10)).done:
            if time.monotonic() - request.progress_at > timeout_s:
                error = StorageError(
                    url,
                    f"the store did not respond within {timeout_s:g} s. Check that it is running "
                    "and reachable from this machine",
                )
                error.errno = errno.ETIMEDOUT
                raise error
    except BaseException:
        request.is_abandoned = True
        raise
    return result.result()


def resolve(url: str) -> tuple[Any, str]:
    """Return the filesystem of this URL and the path within it. May connect to the server."""
    from fsspec.core import url_to_fs

    filesystem, path = url_to_fs(url, **_options_by_scheme(url))
    return filesystem, str(path)


def _options_by_scheme(url: str) -> dict[str, Any]:
    """Return the options for each link of a URL such as `simplecache::sftp://host/file`."""
    from fsspec.config import apply_config
    from fsspec.core import get_filesystem_class

    options = {}
    for link in url.split("::"):
        scheme = link.partition("://")[0]
        if scheme not in ("sftp", "ssh"):
            continue
        cls = get_filesystem_class(scheme)  # other packages can take over these schemes
        if cls.__name__ == "SFTPFileSystem":
            from paxos_ray.storage.remote.host_keys import checking_options

            options[scheme] = checking_options(link)
        elif cls.__name__ == "SSHFileSystem" and "known_hosts" not in apply_config(cls, {}):
            options[scheme] = {"known_hosts": ()}  # asyncssh's default check, which sshfs disables
    return options


def _import_filesystem(url: str) -> None:
    """Import the client library, which can take seconds, before the timeout starts."""
    try:
        from fsspec.core import get_filesystem_class
    except ImportError:
        raise StorageError(
            url, "URLs require the fsspec package: pip install 'fsspec>=2027.1'"
        ) from None
    get_filesystem_class(url.partition("://")[0].rpartition("::")[2])


class _Worker:
    """A thread with its own connections.

    It is a daemon thread so that a hung store cannot prevent the process from exiting.
    """

    def __init__(self) -> None:
        self._jobs: SimpleQueue[Callable[[], None]] = SimpleQueue()
        self._used_at: dict[Any, float] = {}  # keyed by filesystem
        threading.Thread(target=self._serve, name="store request", daemon=True).start()

    def submit[T](self, request: Request, operation: Callable[[Request], T]) -> Future[T]:
        result: Future[T] = Future()

        def job() -> None:
            try:
                try:
                    value = self._with_retry(request, operation)
                finally:
                    _idle_workers.append(self)
            except BaseException as error:  # noqa: BLE001 - the caller raises it
                result.set_exception(error)
            else:
                result.set_result(value)

        self._jobs.put(job)
        return result

    def _serve(self) -> None:
        while True:
            self._jobs.get()()

    def _with_retry[T](self, request: Request, operation: Callable[[Request], T]) -> T:
        for filesystem, used_at in list(self._used_at.items()):
            if time.monotonic() - used_at > _MAX_IDLE_S:
                self._disconnect(filesystem)
        request.filesystem, request.path = resolve(request.url)
        request.report_progress()
        if request.is_async:
            return operation(request)
        was_connected = request.filesystem in self._used_at
        self._used_at[request.filesystem] = time.monotonic()
        try:
            return operation(request)
        except _REJECTIONS:
            raise
        except Exception, _Abandoned:
            self._disconnect(request.filesystem)
            # The in-memory filesystem has no connection that could have died.
            if request.is_abandoned or not was_connected or "memory" in request.protocols:
                raise
        return self._with_retry(request, operation)

    def _disconnect(self, filesystem: Any) -> None:
        del self._used_at[filesystem]
        # `clear_instance_cache` would also drop other threads' connections without closing them.
        type(filesystem)._cache.pop(filesystem._fs_token, None)  # noqa: SLF001
        with suppress(Exception):  # fsspec has no method that closes a connection
            if "sftp" in filesystem.protocol:
                filesystem.client.close()
            elif "webdav" in filesystem.protocol:
                filesystem.client.http.close()


_idle_workers: list[_Worker] = []
on_fork(ForkStep.THREADS, in_child=_idle_workers.clear)
