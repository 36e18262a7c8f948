"""The coordinator's single periodic survey of the citizens, for samples, metrics and alarms."""

import asyncio
import time
from collections.abc import Awaitable, Callable

from paxos_ray.coordinator.maintenance.samples import QueueMeter, SampleHistory, Second
from paxos_ray.coordinator.relaying.quorum import reaches_majority
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.retry import spawn
from paxos_ray.system.logs import log
from paxos_ray.wire.reports import IslandReport, Sample

SAMPLE_INTERVAL_S = 1.0

SAMPLES_PER_SURVEY = 5
"""The number of samples per survey when nobody is requesting samples."""

REPORT_TIMEOUT_S = 2.0
"""How long to wait for a citizen's report."""


class Poller:
    """Surveys the citizens, stores samples, and passes each report to the `listeners`.

    `survey` takes a timeout for the citizens, in seconds.
    """

    def __init__(self, router: Router, survey: Callable[[float], Awaitable[IslandReport]]) -> None:
        self.listeners: list[Callable[[IslandReport], None]] = []
        self.meter = QueueMeter(router.queue, time.monotonic())
        self._router = router
        self._survey = survey
        self._history = SampleHistory()
        self._is_wanted = True  # whether the next survey is due with the next sample

    def samples(self, since: float) -> tuple[Sample, ...]:
        """Return the samples after wall-clock time `since`, and request fresh ones soon."""
        self._is_wanted = True
        return self._history.since(since)

    def hurry(self) -> None:
        """Survey the citizens within a second."""
        self._is_wanted = True

    async def run(self) -> None:
        """Run forever, measuring each second even while a survey is waiting for a citizen."""
        poll = spawn(self._poll([]))
        seconds: list[Second] = []
        while True:
            await asyncio.sleep(SAMPLE_INTERVAL_S)
            has_majority = reaches_majority(self._router.government, self._router.members)
            seconds.append(self.meter.take(time.monotonic(), time.time(), has_majority))
            if poll.done() and (self._is_wanted or len(seconds) >= SAMPLES_PER_SURVEY):
                self._is_wanted = False
                poll, seconds = spawn(self._poll(seconds)), []

    async def _poll(self, seconds: list[Second]) -> None:
        try:
            report = await self._survey(REPORT_TIMEOUT_S)
            self._history.add(seconds, report)
        except Exception:
            log.exception("island %s: its citizens could not be surveyed", self._router.island)
            return
        if not report.citizen_reports:  # still starting; counting needs a first report
            self._is_wanted = True
        for listener in self.listeners:
            try:
                listener(report)
            except Exception:
                log.exception("island %s: a survey could not be processed", self._router.island)
