"""Calls to an island's coordinator, repeated until it answers: Ray may be restarting it, or the
island may be being recovered. Some of them wait until the island has its target size."""

from __future__ import annotations

import contextlib
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any

import ray

from paxos_ray.client.client import Client
from paxos_ray.client.interfaces import CallFailed, NoAnswer, ProcessEnded, ProcessLost
from paxos_ray.core.government import Government
from paxos_ray.transport.lookup import holds_name
from paxos_ray.transport.peer import Peer
from paxos_ray.transport.ray_calls import call_ray, named
from paxos_ray.transport.worker_process import in_worker
from paxos_ray.wire.errors import Superseded, TimedOut
from paxos_ray.wire.reports import Progress, confirmed_progress
from paxos_ray.wire.settings import DEPUTY, DEPUTY_IDLE_TIMEOUT_S, TargetSize

STEP_S = 10.0
"""After this time without an answer, the call to the coordinator is repeated."""

AGAIN_S = 0.05

MANY = 4
"""From this number on, citizens with the same progress are counted instead of listed."""

_ALIVE_S = 2.0
_VOTERS_LIMIT_S = 5.0  # for their answers; a voter that takes longer is asked again
_LEAVING_S = 0.2  # until the last messages of a coordinator have reached its clients

_REST_S = DEPUTY_IDLE_TIMEOUT_S + 2.0
"""This long after the coordinator is back, its clients have returned to it, and the deputy relays
nothing any more. If the deputy were killed while it relayed a pulse, the leader would wait for the
replies until its timeout."""

_LOOK_S = 0.5  # the coordinator reports progress at least this often, also if nothing is new


class Control:
    """The coordinator of the island that `client` is connected to."""

    def __init__(self, client: Client) -> None:
        self.client = client

    def ask(self, method: str, deadline: float, *arguments: Any, step_s: float = STEP_S) -> Any:
        """Call `method` of the coordinator and return its result. The call is repeated whenever
        there is no answer for `step_s` seconds.

        Raises `TimedOut` after the `deadline` (`time.monotonic()`), `IslandShutDown`,
        `RayNotInitialised`."""
        name = self.client.island
        while True:
            self.client.check()
            left_s = deadline - time.monotonic()
            try:
                call = getattr(self.client.coordinator, method).remote(*arguments)
                limit_s = max(0.01, min(left_s, step_s))
                # While a worker waits in `get`, Ray lends its CPUs to others, such as citizens.
                return call.get(limit_s) if in_worker() else call.wait(limit_s)
            except ProcessEnded:
                self.client.follow()
                self.client.check()
                if time.monotonic() > deadline:
                    raise TimedOut(f"island {name!r} is being recovered") from None
            except (NoAnswer, ProcessLost) as error:
                if time.monotonic() > deadline:
                    why = type(error).__name__
                    raise TimedOut(
                        f"the coordinator of island {name!r} does not answer the call "
                        f"{method!r} ({why})"
                    ) from None
            time.sleep(AGAIN_S)  # Ray is restarting it

    def progress(self, deadline: float, news: int = -1) -> Progress:
        """The progress of the island: as soon as there is something new after the number `news`,
        and after half a second at the latest."""
        limit_s = max(0.0, min(_LOOK_S, deadline - time.monotonic()))
        progress: Progress = self.ask("progress", deadline, news, limit_s)
        return progress

    def _confirm(self, progress: Progress, deadline: float) -> Progress:
        """The same progress, unless it is `shaped`: then the voters are asked whether they are
        still there."""
        if not progress.shaped:
            return progress
        limit_s = min(_VOTERS_LIMIT_S, max(_ALIVE_S, deadline - time.monotonic()))
        return confirmed_progress(self.ask("survey", deadline + STEP_S, False, limit_s))

    def agree(self, method: str, last: TargetSize, deadline: float, *what: Any) -> TargetSize:
        """Set a new target size after `last`, the latest known one. `method` is `want` or
        `autoscale`, and `what` are its arguments. Returns the new target.

        If another client has set one target since `last`, this call replaces that. If there were
        several, the first may be that of this call, with its answer lost. Then the latest target
        counts, and this raises `Superseded`."""
        while True:
            target: TargetSize = self.ask(method, deadline, *what, last.version)
            made = (
                (target.autoscale,) if method == "autoscale" else (target.citizens, target.leaving)
            )
            asked = made == what and (method == "autoscale" or target.autoscale is None)
            if asked and target.version > last.version:
                return target
            follows_rules = target.autoscale is not None and target.autoscale == last.autoscale
            if target.version > last.version + 1 and not follows_rules:
                raise Superseded(
                    f"island {self.client.island!r}: another client has meanwhile set the target "
                    f"to {target.citizens} citizens"
                )
            last = target

    def await_shape(
        self,
        what: str,
        target: TargetSize,
        timeout_s: float,
        show: bool | None,
        look: Callable[[int], Progress] | None = None,
    ) -> Government:
        """Wait until the island has reached `target` and all voters answer. Return its government.

        `what` names the task in messages. `show` says whether to show progress on stderr; with
        None, it is shown if that is a terminal. `look` returns the progress as soon as there is
        something new after the number it is given, as `progress` does.

        Raises `TimedOut` after `timeout_s` seconds, and `Superseded` if there is a later target.
        """
        deadline = time.monotonic() + timeout_s
        look = look or partial(self.progress, deadline + STEP_S)
        news = -1
        with display(what, sys.stderr.isatty() if show is None else show) as tell:
            while True:
                progress = self._confirm(look(news), deadline)
                news = progress.news
                tell(summary(progress))
                if progress.target > target:
                    wanted = progress.target.citizens
                    raise Superseded(
                        f"{what}: another client has meanwhile set the target to {wanted} citizens"
                    )
                if progress.shaped and progress.target == target:
                    assert progress.government is not None
                    return progress.government
                if time.monotonic() > deadline:
                    raise TimedOut(f"{what}: not done in {timeout_s:g} s; {summary(progress)}")

    def restart(self, deadline: float) -> None:
        """Let Ray restart the coordinator, while the deputy serves its clients, and then the
        deputy, so that both run the installed package. This takes about ten seconds, and ends when
        the island is shaped. Raises `TimedOut` if the coordinator is not back or a voter is missing
        at `deadline` (`time.monotonic()`), and `RayNotInitialised`."""
        island, coordinator = self.client.island, self.client.coordinator
        before = self.ask("alive", deadline, step_s=_ALIVE_S)  # the id of its process
        # A call wakes the deputy. Without it, clients would find the deputy too, but later.
        with contextlib.suppress(ValueError, CallFailed):
            deputy = Peer(named(DEPUTY, island), coordinator.credentials)
            deputy.alive.remote().get(timeout=_ALIVE_S)
        _restart(coordinator)
        try:
            while self.ask("alive", deadline, step_s=_ALIVE_S) == before:
                time.sleep(AGAIN_S)
        except TimedOut as error:
            raise TimedOut(f"all citizens are renewed, but {error}") from None
        time.sleep(_REST_S)
        with contextlib.suppress(ValueError):  # the island is being shut down
            actor = named(DEPUTY, island)
            # In this order, both are of the same island, even if another one takes the name
            # meanwhile.
            if holds_name(island, coordinator):
                _restart(Peer(actor, coordinator.credentials))
                self._await_voters(max(deadline, time.monotonic() + STEP_S))

    def _await_voters(self, deadline: float) -> None:
        """Wait until the island is shaped, whatever its target is by now. Raises `TimedOut`."""
        progress = self.progress(deadline)
        while not (progress := self._confirm(progress, deadline)).shaped:
            if time.monotonic() > deadline:
                raise TimedOut(f"all citizens are renewed, but one is missing: {summary(progress)}")
            progress = self.progress(deadline, progress.news)


def _restart(relay: Peer) -> None:
    """Tell the clients to leave this coordinator or deputy, then let Ray restart its process."""
    # Release 0.2.0 lacks the method, so this call may end it already.
    with contextlib.suppress(AttributeError, CallFailed):
        relay.leave.remote().get(timeout=_ALIVE_S)
        time.sleep(_LEAVING_S)
    call_ray(ray.kill, relay.actor, no_restart=False)


def summary(progress: Progress) -> str:
    """The progress in one line."""
    wanted = progress.target.citizens
    seats = progress.settings.seats(wanted)
    government = progress.government
    if government is None:
        return f"no leader yet; the target is {wanted} citizens"
    there = (
        f"{len(government.citizens)} of {wanted} citizens ({len(government.acclimated)} caught "
        f"up), {len(government.parliament)} of {seats} voters, government {government.position}"
    )
    return "; ".join((there, *_grouped(progress.underway)))


def _grouped(underway: Iterable[str]) -> Iterator[str]:
    """These lines, each "id progress". If `MANY` or more have the same progress, one line counts
    them."""
    said: dict[str, list[str]] = {}
    for each in underway:
        said.setdefault(each.partition(" ")[2], []).append(each)
    for what, same in said.items():
        yield from same if len(same) < MANY else [f"{len(same)} citizens: each {what}"]


@contextlib.contextmanager
def display(what: str, show: bool) -> Iterator[Callable[[str], None]]:
    """Show on stderr what is being done, if `show`. Yields a function that adds how far it is."""
    if not show:
        yield lambda text: None
        return
    from rich.console import Console

    with Console(stderr=True).status(what) as status:
        yield lambda text: status.update(f"{what}: {text}")
