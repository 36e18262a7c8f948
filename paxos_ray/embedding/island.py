"""The handle of an embedded island."""

from functools import partial
from typing import Any, override

from paxos_ray.client.live_iterator import seconds_of
from paxos_ray.durable.island_actors import HostIsland
from paxos_ray.durable.runtime.observability.spans import flush_spans
from paxos_ray.embedding.program import finish_running_work, in_daemon_thread
from paxos_ray.embedding.running import RunningIsland
from paxos_ray.embedding.single_node import SingleNodeIsland
from paxos_ray.island.island import Island, embedded_islands
from paxos_ray.machines.classes.running_method import in_replicated_method, refuse_nested_call
from paxos_ray.machines.values.checks import Duration, flag
from paxos_ray.storage.paths import PathName
from paxos_ray.system import is_interactive
from paxos_ray.wire.errors import IslandShutDown, StorageError, TimedOut
from paxos_ray.wire.signing import credentials_of

_SERVE_POLL_INTERVAL_S = 0.5

_ARCHIVE_ADVICE = (
    "The island was not stopped: fix the problem and shut it down again, or leave these writes "
    "for its next start with archive=False"
)


class EmbeddedIsland(SingleNodeIsland):
    """An `Island` in this process. `storage` is its folder, as passed to `embed`."""

    _is_only_program = True

    def __init__(self, running: RunningIsland, storage: PathName) -> None:
        super().__init__(running.name, running.client, storage)
        self._running = running
        self._was_interrupted = False  # in `serve_forever`

    @override
    def __reduce__(self) -> tuple[Any, ...]:
        return HostIsland, (self._client,)  # for durable actors that use it

    def _admit(self, secret: str | bytes | None) -> Island:
        """Verify the caller's secret and return this handle.

        Raises `NotAdmitted` or `NestedCall`. Raises the island's error if it has failed or belongs
        to the parent of this forked process.
        """
        if in_replicated_method():  # a replay of the call would not find the island
            refuse_nested_call(self.name)
        if (error := self._running.error) is not None:
            raise error
        own = self._running.server.credentials
        credentials_of(self.name, secret).under(own.root).verify("attach", own.sign("attach", b""))
        return self

    @override
    def serve_forever(self) -> None:
        if self._was_interrupted:
            self._was_interrupted = False
            self._running.resume()
        get_error = partial(self._running.server.end, self.name)
        try:
            self._running.hosts.start_all()
            self._running.shutdown.state.idle(get_error, _SERVE_POLL_INTERVAL_S)
        except KeyboardInterrupt, SystemExit:
            # Finish here, before the caller's `with` and `finally` blocks close what steps use.
            if not is_interactive():
                self._was_interrupted = True
                finish_running_work()
            raise
        if (error := get_error()) is not None and not isinstance(error, IslandShutDown):
            raise error

    @override
    def shutdown(
        self, timeout_s: Duration = 30.0, *, archive: bool = True, progress: bool | None = None
    ) -> None:
        limit_s = seconds_of(timeout_s)
        archive = flag("archive", archive)
        refuse_nested_call(self.name)
        state = self._running.shutdown.state
        was_stopping = state.holds_failures
        state.holds_failures = True
        try:
            self._end_archive(archive, limit_s)
        except Exception:
            if not was_stopping:
                self._running.resume()
            raise
        try:
            is_closed = self._running.stop(limit_s)
        finally:  # not earlier, since steps may call `attach` in the grace period
            if embedded_islands.get(self.name) == self._admit:
                del embedded_islands[self.name]
        flush_spans()
        if not is_closed:
            raise TimedOut(f"island {self.name!r} did not close its files within {limit_s:g} s")

    def _end_archive(self, is_wanted: bool, limit_s: float) -> None:
        """Flush the archive while the island is running, so it can continue after an error.

        Stopping the island archives the final entries. Raises `StorageError` or `TimedOut`.
        """
        server = self._running.server
        archiver = server.citizen.archiver
        if archiver is None or not server.running or server.end(self.name) is not None:
            return
        if not is_wanted:
            archiver.give_up()
            return
        try:
            error = in_daemon_thread(archiver.finish).exception(limit_s)
        except TimeoutError:
            why = f"the archive was not written within {limit_s:g} s"
            raise TimedOut(f"island {self.name!r}: {why}. {_ARCHIVE_ADVICE}") from None
        if isinstance(error, StorageError):
            from paxos_ray.storage.archives.writer import TAKEOVER_ADVICE, is_takeover

            advice = TAKEOVER_ADVICE if is_takeover(error) else _ARCHIVE_ADVICE
            why = f"{error.why}. The archive may be missing the last writes. {advice}"
            raise StorageError(error.path, why)
        if error is not None:
            raise error
