"""Loads the code of earlier deployments, for the runs that are pinned to it."""

from __future__ import annotations

import threading
from collections.abc import Callable
from functools import lru_cache
from typing import Final
from weakref import WeakValueDictionary

from paxos_ray.client.client import Client
from paxos_ray.durable.calling.large_values import with_patience
from paxos_ray.durable.code.late_imports import outdated_imports
from paxos_ray.durable.data.deployment_fields import Deployed, source_of
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.workflows.execution import Misfit
from paxos_ray.handles.messages import TIMEOUT_S
from paxos_ray.machines.errors import InvalidClass

KEPT_VERSIONS: Final = 16
"""So many stay loaded although no run in memory has them."""

_ADVICE: Final = "Move the run to the current code, with move_runs or `paxos-ray runs move`"


class EarlierCode:
    """For the actors of the `current` runner. `make` returns the runner of a deployment. For any
    thread."""

    def __init__(self, client: Client, current: Runner, make: Callable[[Deployed], Runner]) -> None:
        self._client = client
        self._current = current
        self._make = make
        self._loaded: WeakValueDictionary[int, Runner] = WeakValueDictionary()
        self._lock = threading.Lock()
        self.runner_of = lru_cache(KEPT_VERSIONS)(self._find)
        """The runner of a version. It blocks while the island is away. Raises `Misfit`."""

    def close(self) -> None:
        """See `Runner.close`."""
        for reference in self._loaded.valuerefs():
            if (runner := reference()) is not None:
                runner.close()

    def _find(self, version: int) -> Runner:
        if (runner := self._loaded.get(version)) is not None:
            return runner
        with self._lock:  # a new host may replay a thousand runs of one version at once
            return self._loaded.get(version) or self._loaded.setdefault(
                version, self._load(version)
            )

    def _load(self, version: int) -> Runner:
        query = self._current.name, "actors.deployment_of", (version,)
        earlier: Deployed = with_patience(lambda: self._client.read(query).result(TIMEOUT_S))
        current = self._current.deployment
        subject = f"it is pinned to version {version}"
        if modules := list(outdated_imports(earlier, current)):
            raise Misfit(
                f"{subject}, whose functions import `{'`, `'.join(modules)}` in their bodies. That "
                f"file has changed since, or is gone. {_ADVICE}; or deploy with the earlier file"
            )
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
        except InvalidClass as error:
            why = str(error).partition(": deploy it again")[0]
            raise Misfit(
                f"{subject}, which cannot be loaded with the present Python and packages: {why}. "
                f"{_ADVICE}; or give the hosts what it needs"
            ) from None
        runner.running = self._current.running  # the host looks there for what a turn waits for
        return runner
