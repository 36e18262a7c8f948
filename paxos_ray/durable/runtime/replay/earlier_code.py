"""Loads code from earlier deployments for the runs that are pinned to it."""

import threading
from collections.abc import Callable
from functools import lru_cache
from math import inf
from typing import Final, cast
from weakref import WeakValueDictionary

from paxos_ray.client.client import Client
from paxos_ray.durable.calling.large_values import read_patiently
from paxos_ray.durable.code.late_imports import outdated_imports
from paxos_ray.durable.data.deployment_fields import Deployed, source_of
from paxos_ray.durable.runtime.import_waits import FIRST_DELAY_S, ImportPending
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.workflows.journal import Misfit
from paxos_ray.machines.actors.calls import Store, query_of
from paxos_ray.machines.errors import InvalidClass, format_error
from paxos_ray.machines.user_code.applications import turn_imports
from paxos_ray.system import real_time

KEPT_VERSIONS: Final = 16
"""How many versions stay loaded even if no run in memory uses them."""

IMPORT_WAIT_S: Final = 15.0
"""How long turns wait for an earlier version's import, measured from its start.

After that, their runs pause until the import finishes.
"""

_ADVICE: Final = "Move the run to the current code, with move_runs or `paxos-ray runs move`"


class _Import(threading.Thread):
    """A thread that calls `load` and sets either `runner` or `error`."""

    def __init__(self, load: Callable[[], Runner]) -> None:
        super().__init__(name="paxos_ray import", daemon=True)
        self._load = load
        self.began = real_time.monotonic()
        self.repeat_at = inf
        self.runner: Runner | None = None
        self.error = ""

    def run(self) -> None:
        from paxos_ray.durable.source.loading import ImportFailed

        try:
            self.runner = self._load()
        except Exception as error:  # noqa: BLE001 - the waiting runs report it
            self.error = str(error) if isinstance(error, ImportFailed) else format_error(error)


class EarlierCode:
    """Loads earlier versions of a group's code. Thread-safe.

    Args:
        current: The runner for the group's current code.
        make: Creates the runner for a deployment.
        wait_s: How long callers wait for an import.
    """

    def __init__(
        self,
        client: Client,
        current: Runner,
        make: Callable[[Deployed], Runner],
        wait_s: float = threading.TIMEOUT_MAX,
    ) -> None:
        self._client = client
        self._wait_s = wait_s
        self._imports: dict[int, _Import] = {}
        self._current = current
        self._make = make
        self._loaded: WeakValueDictionary[int, Runner] = WeakValueDictionary()
        self._lock = threading.Lock()
        self.runner_of = lru_cache(KEPT_VERSIONS)(self._find)
        """Returns a version's runner or raises `Misfit`. Blocks while the island is down."""
        self.needs_import = lru_cache(KEPT_VERSIONS)(self._has_other_source)
        """Returns whether a version's source files differ from the current ones.

        Blocks while the island is down.
        """

    def close(self) -> None:
        """See `Runner.close`."""
        for reference in self._loaded.valuerefs():
            if (runner := reference()) is not None:
                runner.close()

    def _find(self, version: int) -> Runner:
        if (runner := self._loaded.get(version)) is not None:
            return runner
        with self._lock:  # a new host may replay a thousand runs of one version concurrently
            if (runner := self._loaded.get(version)) is not None:
                return runner
            job = self._imports.get(version)
            if job is None or real_time.monotonic() >= job.repeat_at:
                earlier = self._read(version)
                if source_of(earlier) is None:
                    return self._loaded.setdefault(version, self._load(version, earlier))
                job = self._imports[version] = _Import(lambda: self._load(version, earlier))
                job.start()
        return self._await_import(version, job)

    def _await_import(self, version: int, job: _Import) -> Runner:
        job.join(self._wait_s - (real_time.monotonic() - job.began))
        subject = f"it waits for the import of version {version}"
        if job.is_alive():
            turn_imports.failure = f"{subject}, and then goes on by itself"
            raise ImportPending(turn_imports.failure)
        if job.runner is None:
            job.repeat_at = min(job.repeat_at, real_time.monotonic() + FIRST_DELAY_S)
            raise ImportPending(
                f"{subject}, which has failed, and is tried again. {_ADVICE}; or give the hosts "
                "what it needs. If a module cannot run twice in a process, deploy with "
                f"source=paxos_ray.Source(shared=[…]). {job.error}"
            )
        with self._lock:
            self._imports.pop(version, None)
            return self._loaded.setdefault(version, job.runner)

    def _has_other_source(self, version: int) -> bool:
        earlier = source_of(self._read(version))
        present = source_of(self._current.deployment)
        return earlier is not None and (present is None or present.digest != earlier.digest)

    def _read(self, version: int) -> Deployed:
        query = query_of(self._current.name, Store.deployment_of, version)
        return cast(Deployed, read_patiently(self._client, query))

    def _load(self, version: int, earlier: Deployed) -> Runner:
        current = self._current.deployment
        subject = f"it is pinned to version {version}"
        if modules := list(outdated_imports(earlier, current)):
            raise Misfit(
                f"{subject}, whose functions import `{'`, `'.join(modules)}` in their bodies. That "
                f"file has changed since, or is gone. {_ADVICE}; or deploy with the earlier file"
            )
        from paxos_ray.durable.source.loading import ImportFailed

        settings = {
            "state_bytes": current["state_bytes"],
            "cache_bytes": current["cache_bytes"],
            "max_waiting": current["max_waiting"],
            "is_earlier": True,
            "has_newer_code": current["fingerprint"] != earlier["fingerprint"],
            "installed": current.get("installed", {}),
        }
        if (source := source_of(earlier)) is not None:
            present = source_of(current)
            source = source._replace(shared=present.shared if present else [])
            earlier = {**earlier, "source": {earlier["fingerprint"]: tuple(source)}}
        try:
            runner = self._make({**earlier, **settings})  # type: ignore[typeddict-item]
        except ImportFailed:
            raise
        except InvalidClass as error:
            why = str(error).partition(": deploy it again")[0]
            raise Misfit(
                f"{subject}, which cannot be loaded with the present Python and packages: {why}. "
                f"{_ADVICE}; or give the hosts what it needs"
            ) from None
        runner.running = self._current.running  # where the host looks up what a turn waits for
        return runner
