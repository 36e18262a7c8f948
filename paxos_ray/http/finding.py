"""Looks up the group handle for each request."""

import asyncio
import logging
import threading
from collections.abc import Mapping
from concurrent.futures import Future
from typing import Any

from paxos_ray import Actors, IslandError, PaxosError, UnknownObject
from paxos_ray.http.waiting import within
from paxos_ray.remote_clients.named_groups import NamedGroup

log = logging.getLogger("paxos_ray")


class Finder:
    """Looks up a group by name in a background thread.

    Concurrent requests share one lookup, even across event loops. `kinds` maps each served method
    to the kind that its routes expect.
    """

    def __init__(self, named: NamedGroup, kinds: Mapping[str, str], timeout_s: float) -> None:
        self._named = named
        self._kinds = kinds
        self._timeout_s = timeout_s
        self._subject = f"the actors {named.name!r} of island {named.island!r}"
        self._lock = threading.Lock()
        self._search: Future[Actors[Any]] | None = None
        self._last_error: str | None = None

    async def group(self) -> Actors[Any]:
        """Return the group.

        Raises `UnknownObject` or a plain `IslandError`, both of which map to status 503.
        """
        if (group := self._named.current()) is not None:
            return group
        try:
            return await within(self._timeout_s, asyncio.wrap_future(self._running_search()))
        except PaxosError as error:
            kind = UnknownObject if isinstance(error, UnknownObject) else IslandError
            raise kind(f"{self._subject} are not available") from error

    def _running_search(self) -> Future[Actors[Any]]:
        with self._lock:
            if self._search is None or self._search.done():
                search: Future[Actors[Any]] = Future()
                search.set_running_or_notify_cancel()  # so that no request can cancel it
                # Unlike an executor thread, a daemon thread does not delay server shutdown.
                threading.Thread(
                    target=self._run, args=(search,), name="paxos-ray search", daemon=True
                ).start()
                self._search = search
            return self._search

    def _run(self, search: Future[Actors[Any]]) -> None:
        try:
            group = self._named.find()
            self._warn_of_differences(group.methods())
        except Exception as error:  # noqa: BLE001 - re-raised in the waiting requests
            if str(error) != self._last_error:
                log.warning("requests get 503 until %s are found: %s", self._subject, error)
            self._last_error = str(error)
            search.set_exception(error)
        else:
            if self._last_error is not None:
                log.warning("%s are served again", self._subject)
            self._last_error = None
            search.set_result(group)

    def _warn_of_differences(self, deployed: Mapping[str, str]) -> None:
        """Log a warning if the served methods differ from the deployed ones.

        This is not an error, because a server and a deployment cannot be updated simultaneously.
        """
        differences = [
            f"{name} is deployed as a {deployed[name]}, not a {kind}"
            if name in deployed
            else f"{name} is not deployed"
            for name, kind in self._kinds.items()
            if deployed.get(name) != kind
        ]
        if differences:
            log.warning(
                "the router's class differs from %s: %s. Deploy it, or update the server",
                self._subject,
                "; ".join(differences),
            )
