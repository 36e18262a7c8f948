"""The `paxos-ray demo` workload: counts words while killing the leader and scaling."""

import re
import sysconfig
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import cache, partial
from itertools import accumulate, chain, cycle, groupby, pairwise
from pathlib import Path
from pydoc_data import topics
from threading import Event
from typing import TYPE_CHECKING, NamedTuple
from unicodedata import category

import paxos_ray

if TYPE_CHECKING:
    from paxos_ray import Government, Island, Task
    from paxos_ray.cli.output.render import Progress

CITIZENS = 5
PROBE = "#probe"
"""A counter that is incremented sequentially to measure how long the island pauses.

The `#` keeps its name from colliding with a word.
"""

_TIMEOUT_S = 60.0
_POLL_INTERVAL_S = 0.01
_PAUSE_WINDOW_S = 5.0  # a pause that starts later than this after the kill is unrelated


def count_words(island: "Island", chunk: str) -> int:  # noqa: UP037 - Ray evaluates it
    """Increment a counter for each word occurrence in `chunk` and return the total."""
    counter = cache(island.counter)
    responses = [counter(word).increment.remote(1) for word in words(chunk)]
    for response in responses:
        response.result(timeout_s=_TIMEOUT_S)
    return len(responses)


def longest_gap_s(acknowledged: Sequence[float], at: float, within_s: float) -> float:
    """Return the longest gap between acknowledgments, in seconds.

    Only gaps that overlap the `within_s` seconds after `at` are considered.
    """
    gaps = [
        after - before
        for before, after in pairwise(acknowledged)
        if after >= at and before <= at + within_s
    ]
    return max(gaps, default=0.0)


class Milestone(NamedTuple):
    """The government after an event, and the time in seconds since the start."""

    when: str
    at_s: float
    government: Government


@dataclass(slots=True)
class DemoFindings:
    """The results of the demo.

    Attributes:
        expected: The correct count for each word.
        counted: The value of each word's counter.
        probe_expected: The correct value of the probe counter.
        probe_counted: The actual value of the probe counter.
        reflects: The position up to which the citizens have applied the log.
        killed: The ID of the leader that was killed.
        pause_ms: The longest gap between acknowledgments after the kill.
        usual_ms: The median gap between acknowledgments.
    """

    expected: Counter[str]
    counted: dict[str, int] = field(default_factory=dict)
    probe_expected: int = 0
    probe_counted: int = 0
    milestones: list[Milestone] = field(default_factory=list)
    digests: dict[str, str | None] = field(default_factory=dict)
    reflects: str = ""
    killed: str = ""
    pause_ms: float = 0.0
    usual_ms: float = 0.0
    seconds: float = 0.0

    @property
    def wrong(self) -> list[str]:
        """The words whose counter is wrong."""
        return [word for word, count in self.expected.items() if self.counted.get(word) != count]

    @property
    def exact(self) -> bool:
        """Whether all counters, including the probe, are correct and all states match."""
        return (
            not self.wrong
            and self.probe_counted == self.probe_expected
            and None not in self.digests.values()
            and len(set(self.digests.values())) == 1
        )


class WordCount:
    """One demo run on a five-citizen island.

    Args:
        chunks: The text to count.
        tasks: The maximum number of concurrent Ray tasks.
        progress: Displays the number of words counted and the current step.
        min_duration_s: The minimum time to spread the chunks over.
    """

    def __init__(
        self,
        island: Island,
        chunks: Sequence[str],
        tasks: int,
        progress: Progress,
        min_duration_s: float = 0.0,
    ) -> None:
        self._island = island
        self._chunks = chunks
        self._max_tasks = tasks
        self._chunk_interval_s = min_duration_s / len(chunks)
        self._acknowledged: list[float] = []  # when each probe increment returned
        self._began = self._killed_at = 0.0
        self.findings = DemoFindings(Counter(word for chunk in chunks for word in words(chunk)))
        bar = progress.add_task("counting words", total=self.findings.expected.total())
        self._report = partial(progress.update, bar)

    def run(self) -> DemoFindings:
        """Run the demo. Errors from the island propagate."""
        self._began = time.monotonic()
        self._note_milestone("launched")
        self._increment()  # a pause is measured between two increments
        counted = Event()
        with ThreadPoolExecutor(2) as background:
            probe = background.submit(self._probe, counted)
            try:
                self._count(background)
            finally:
                counted.set()
        probe.result()
        self.findings.seconds = time.monotonic() - self._began
        self._check()
        return self.findings

    def _probe(self, counted: Event) -> None:
        while not counted.is_set():
            self._increment()

    def _increment(self) -> None:
        self._island.counter(PROBE).increment.remote(1).result(timeout_s=_TIMEOUT_S)
        self._acknowledged.append(time.monotonic())

    def _count(self, background: ThreadPoolExecutor) -> None:
        """Count all chunks while killing the leader and scaling.

        Each event starts at a fixed fraction of the text, once the previous event has finished. The
        remaining text is held back until the event starts, so every event overlaps with counting.
        """
        events: list[tuple[float, Callable[[], None]]] = [
            (0.2, self._kill_leader),
            (0.4, lambda: self._scale(7)),
            (0.7, lambda: self._scale(3)),
        ]
        tasks: list[Task[int]] = []
        under_way: Future[None] | None = None
        started = 0
        while started < len(self._chunks) or tasks or events:
            if under_way is not None and under_way.done():
                under_way.result()
                under_way = None
            limit = int(events[0][0] * len(self._chunks)) if events else len(self._chunks)
            if events and under_way is None and started >= limit:
                under_way = background.submit(events.pop(0)[1])
                continue
            while started < limit and len(tasks) < self._max_tasks and self._is_due(started):
                tasks.append(paxos_ray.start(count_words, self._island, self._chunks[started]))
                started += 1
            done = [task for task in tasks if task.ready()]
            tasks = [task for task in tasks if task not in done]
            for task in done:
                self._report(advance=task.result())
            if not done:
                time.sleep(_POLL_INTERVAL_S)
        if under_way is not None:
            under_way.result()

    def _is_due(self, chunk: int) -> bool:
        return time.monotonic() - self._began >= chunk * self._chunk_interval_s

    def _kill_leader(self) -> None:
        from paxos_ray.chaos import kill  # imported lazily because it imports Ray

        leader = self._island.status().citizens[0]
        if leader.pid is None:
            raise paxos_ray.TimedOut(f"the leader, {leader.id}, is not responding")
        self._report(description=f"killing the leader, {leader.id}, process {leader.pid}")
        self._killed_at = time.monotonic()
        paxos_ray.start(kill, leader.pid, node_id=leader.node_id, num_cpus=0).result(_TIMEOUT_S)
        self.findings.killed = leader.id
        deadline = time.monotonic() + _TIMEOUT_S
        while self._island.government().leader == leader.id:
            if time.monotonic() > deadline:
                raise paxos_ray.TimedOut(
                    f"the leader, {leader.id}, was killed, and no other was elected in "
                    f"{_TIMEOUT_S:g} s"
                )
            time.sleep(2 * _POLL_INTERVAL_S)
        self._note_milestone("leader killed")

    def _scale(self, citizens: int) -> None:
        self._report(description=f"scaling to {citizens} citizens")
        self._island.scale(citizens, timeout_s=_TIMEOUT_S, progress=False)
        self._note_milestone(f"scaled to {citizens}")

    def _note_milestone(self, event: str) -> None:
        at_s = time.monotonic() - self._began
        self.findings.milestones.append(Milestone(event, at_s, self._island.government()))
        self._report(description="counting words")

    def _check(self) -> None:
        findings = self.findings
        self._report(description="reading every counter")
        findings.pause_ms = 1e3 * longest_gap_s(
            self._acknowledged, self._killed_at, _PAUSE_WINDOW_S
        )
        gaps = sorted(b - a for a, b in pairwise(self._acknowledged))
        findings.usual_ms = 1e3 * gaps[len(gaps) // 2] if gaps else 0.0
        findings.probe_expected = len(self._acknowledged)
        findings.probe_counted = self._island.counter(PROBE).value(timeout_s=_TIMEOUT_S)
        findings.counted = self._island.values(list(findings.expected), timeout_s=_TIMEOUT_S)
        self._report(description="comparing the citizens' states")
        settled = self._island.settled(timeout_s=_TIMEOUT_S)
        findings.digests = {citizen.id: citizen.digest for citizen in settled.citizens}
        findings.reflects = str(settled.citizens[0].applied)


def words(text: str) -> list[str]:
    """Split text into lowercase words: letters in any script, with inner apostrophes."""
    return _word().findall(text.lower())


@cache
def _word() -> re.Pattern[str]:
    """Compile the word pattern. Combining marks, such as Hindi vowels, may follow a letter."""
    marks = "".join(mark for mark in map(chr, range(0x300, 0x20000)) if category(mark)[0] == "M")
    letters = rf"(?:[^\W\d_]++[{re.escape(marks)}]*+)++"
    return re.compile(rf"{letters}(?:['’]{letters})*+")


def sample_text(least: int) -> Iterator[str]:
    """Yield text that ships with Python until `least` words are reached or it runs out.

    The help topics come first, then the standard library modules, sorted by name. They are
    identical in every installation of a given Python version.
    """
    modules = sorted(Path(sysconfig.get_path("stdlib")).glob("*.py"))
    texts = chain(
        (topics.topics[topic] for topic in sorted(topics.topics)),
        (module.read_text("utf-8", "replace") for module in modules),
    )
    total = 0
    for text in texts:
        if total >= least:
            return
        total += len(words(text))
        yield text


def chunks(texts: Iterable[str], least: int, size: int) -> list[str]:
    """Split `texts` at line ends into chunks of about `size` words.

    If there are fewer than `least` words, the text is repeated. Raises `ValueError` if there are no
    words.
    """
    counted = ((line, len(words(line))) for text in texts for line in text.splitlines())
    lines = [(line, count) for line, count in counted if count]
    if not lines:
        raise ValueError("the text has no words")
    total = sum(count for _, count in lines)
    repeated = cycle(tuple(lines))
    while total < least:
        lines.append(next(repeated))
        total += lines[-1][1]
    # Start a new chunk once the preceding lines reach the next multiple of `size` words.
    before = accumulate((count for _, count in lines), initial=0)
    groups = groupby(zip(lines, before, strict=False), key=lambda pair: pair[1] // size)
    return ["\n".join(line for (line, _), _ in chunk) for _, chunk in groups]
