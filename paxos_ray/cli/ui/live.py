"""The live page's JSON endpoints, which are read-only unless actions are allowed.

Names and keys in parameters are encoded with `texts.to_parameter`.
"""

import time
from collections.abc import Callable, Sequence
from dataclasses import asdict
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING, Any

import paxos_ray
from paxos_ray.cli import secret
from paxos_ray.cli.commands.run_output import duration
from paxos_ray.cli.output.status_table import release_notes, state_size
from paxos_ray.cli.ui import actors, objects, runs, texts
from paxos_ray.cli.ui.actions import action_endpoints, command_of, parse_action
from paxos_ray.cli.ui.incidents import (
    RECENT_S,
    Safety,
    incidents_in,
    is_embedded,
    safety_after_shutdown,
    safety_of,
)
from paxos_ray.cli.ui.monitor import KnownState, Monitor, SlowResponse
from paxos_ray.cli.ui.picture import nodes_of
from paxos_ray.cli.ui.server import Endpoints
from paxos_ray.cli.ui.sheets import Sheet
from paxos_ray.cli.ui.texts import count, from_parameter, name_text

if TYPE_CHECKING:
    from paxos_ray import ArchiveStatus, Island, IslandStatus

_LATEST_EVENTS = 40
_SPARKLINE_SAMPLES = 120

_STALE_S = 60.0


def live_endpoints(
    names: Callable[[], Sequence[str]],
    attach: Callable[[str], Island] = secret.attach,
    *,
    allow_actions: bool = False,
) -> Endpoints:
    """Return the endpoints for every island that `names` lists now or listed earlier."""
    live = _Live(names, attach, allow_actions)
    return {
        "islands": live.islands,
        "island": live.island,
        "objects": partial(live.view, live.objects),
        "runs": partial(live.view, live.runs),
        "sheet": partial(live.view, live.sheet),
        **action_endpoints(live.find_island, allow_actions),
    }


class _Live:
    def __init__(
        self,
        names: Callable[[], Sequence[str]],
        attach: Callable[[str], Island],
        allow_actions: bool,
    ) -> None:
        self._allow_actions = allow_actions
        self._names = names
        self._attach = attach
        self._monitors: dict[str, Monitor] = {}
        self._runs = runs.RunSheets()

    def islands(self) -> list[dict[str, Any]]:
        """Return the card data for all islands, including recently shut down ones."""
        running = self._discover()
        monitors = sorted(self._monitors.items())
        for _, monitor in monitors:
            monitor.refresh()
        cards = []
        for name, monitor in monitors:
            known = monitor.knowledge()
            if name in running or time.time() - (known.seen_at or 0.0) < RECENT_S:
                samples = [sample._asdict() for sample in known.samples[-_SPARKLINE_SAMPLES:]]
                cards.append({**_overview(name, known, 1), "samples": samples, "nodes": None})
            else:
                self._monitors.pop(name, None)
        return cards

    def island(self, island: str, events: str = "") -> dict[str, Any]:
        """Return an island's overview with its latest events, or all if `events` is "all"."""
        monitor = self._monitor(island)
        most = None if events == "all" else _LATEST_EVENTS
        known = monitor.current()
        card = None if most is None else monitor.open_runs(known)
        return {**_overview(from_parameter(island), known, most), "runs": card}

    def view(
        self, read: Callable[..., dict[str, Any]], /, island: str, *args: str, **parameters: str
    ) -> dict[str, Any]:
        """Return a view's content with the island's health, which is checked again after `read`.

        If the content does not exist, a `problem` replaces it. The problem is empty if the island's
        health explains why nothing could be read.
        """
        monitor, name = self._monitor(island), from_parameter(island)
        before = monitor.current()
        try:
            content = read(monitor, before, island, *args, **parameters)
        except Exception as error:
            known, is_outage = monitor.current(), isinstance(error, paxos_ray.IslandError)
            if isinstance(error, LookupError) and not is_outage:
                return {"problem": texts.plain(str(error)), "island": _heading(name, known)}
            if not (is_outage and isinstance(known.error, paxos_ray.IslandError | SlowResponse)):
                raise
            return {"problem": "", "island": _heading(name, known) | {"seen_at": None}}
        known = monitor.current()
        if known.is_stopped != before.is_stopped:  # the content depends on it
            return self.view(read, island, *args, **parameters)
        return {**content, "island": _heading(name, known)}

    def objects(
        self, monitor: Monitor, known: KnownState, _: str, /, search: str, kind: str, start: str
    ) -> dict[str, Any]:
        """Return a page of the island's objects."""
        status, messages = known.status, None
        sizes = {} if status is None else status.object_bytes
        page = monitor.objects().page(search, kind, from_parameter(start), sizes)
        if status is not None and (status.waiting_messages or status.dead_messages):
            messages = f"{status.waiting_messages:,} waiting, {status.dead_messages:,} dead"
        return {**page, "messages": messages}

    def runs(
        self,
        monitor: Monitor,
        known: KnownState,
        _: str,
        /,
        object: str = "",
        choice: str = "",
        before: str = "0",
        **typed: str,
    ) -> dict[str, Any]:
        """Return the groups that have runs, and the tables for `object` or the first group."""
        viewer = monitor.objects().viewer
        wanted = from_parameter(object)
        statuses = viewer.statuses()
        groups = {each.name: each for each in statuses if each.runs or each.name == wanted}
        if wanted and wanted not in groups:
            raise LookupError(f"there is no group named {texts.literal(wanted, 200)}")
        name = wanted or next(iter(groups), "")
        request = objects.Request(viewer, name, "actors", "", "", choice, typed, known.is_stopped)
        tables = actors.tables_of_runs(request, groups[name], int(before)) if groups else []
        return {
            "groups": [
                (texts.to_parameter(each.name), name_text(each.name), sum(each.runs.values()))
                for each in groups.values()
            ],
            "group": texts.to_parameter(name),
            "tables": list(map(asdict, tables)),
        }

    def sheet(
        self,
        monitor: Monitor,
        known: KnownState,
        island: str,
        /,
        object: str,
        search: str = "",
        start: str = "",
        dead: str = "0",
        key: str | None = None,
        collection: str = "",
        run: str = "",
        choice: str = "",
        before: str = "0",
        **typed: str,
    ) -> dict[str, Any]:
        """Return the sheet for an object or for one `key` in it.

        If no object is given, returns the sheet for messages to objects.
        """
        name = from_parameter(object)
        viewer = monitor.objects().viewer
        if name:
            kind = viewer.describe(name)["kind"]
            start = from_parameter(start)
            request = objects.Request(
                viewer, name, kind, search, start, choice, typed, known.is_stopped
            )
            key = key and from_parameter(key)
            if key and run:
                sheet = self._runs.sheet(request, key, from_parameter(run))
            else:
                sheet = _sheet(request, key, from_parameter(collection), int(dead), int(before))
        else:
            sheet = actors.messages_sheet(viewer, int(dead))
        target = {"island": island, "object": object}
        if key and run:
            target |= {"key": texts.to_parameter(key), "run": run}
        return {
            "sheet": asdict(sheet),
            "commands": None if self._allow_actions else _commands(sheet, target),
            "parent": None if key is None else name_text(name),
        }

    def find_island(self, name: str) -> Island:
        """Return an island's handle. Raises `LookupError` unless this page shows the island."""
        return self._monitor(texts.to_parameter(name)).island()

    def _discover(self) -> Sequence[str]:
        names = self._names()
        for name in names:
            self._monitors.setdefault(name, Monitor(partial(self._attach, name)))
        return names

    def _monitor(self, parameter: str) -> Monitor:
        name = from_parameter(parameter)
        if name not in self._monitors and name not in self._discover():
            raise LookupError(f"this page has no island named {texts.literal(name, 200)}")
        return self._monitors[name]


def _sheet(
    request: objects.Request, key: str | None, collection: str, dead_after: int, runs_before: int
) -> Sheet:
    if request.kind == "actors":
        if key is None:
            return actors.group_sheet(request, dead_after, runs_before)
        if collection:
            return actors.collection_sheet(request, key, collection)
        return actors.actor_sheet(request, key)
    if key is not None:
        return objects.entry_sheet(request, key)
    if request.kind not in objects.SHEETS:  # a kind from a later release
        return request.sheet({})
    return objects.SHEETS[request.kind](request)


def _commands(sheet: Sheet, target: dict[str, str]) -> dict[str, str | None]:
    """Return the commands that replace a sheet's buttons on a read-only page, by action."""
    offers = [*sheet.offers, *(offer for table in sheet.tables for offer in table.offers)]
    return {
        offer.action: command_of(parse_action(offer.action, **target, **offer.inputs))
        for offer in offers
        if not offer.needs_input
    }


def _heading(name: str, known: KnownState) -> dict[str, Any]:
    health, reason = _health(known)
    return {
        "id": texts.to_parameter(name),
        "name": texts.plain(name),
        "health": health,
        "is_embedded": known.status is not None and is_embedded(known.status),
        "reason": texts.plain(reason),
        "running_at": known.running_at,
        "seen_at": known.seen_at,
        "age_s": known.seen_at and time.time() - known.seen_at,
        "summary": "" if known.status is None or health == "ended" else _summary(known.status),
    }


def _health(known: KnownState) -> tuple[str, str]:
    """Return the health and its reason, with a substitute if the island reports none."""
    error, status = known.error, known.status
    if isinstance(error, paxos_ray.IslandShutDown | paxos_ray.UnknownIsland):
        return "ended", "The island is not running. If it is launched again, it appears here."
    if isinstance(error, paxos_ray.SecretNeeded | paxos_ray.WrongSecret):
        return "locked", (
            "This server does not have the island's secret. Start it with the secret in "
            "`PAXOS_RAY_SECRET`, or as `paxos-ray --secret-file FILE ui`."
        )
    if isinstance(error, SlowResponse | paxos_ray.TimedOut) and status and is_embedded(status):
        return "unknown", "The island's program is not responding. It may be busy or restarting."
    if isinstance(error, SlowResponse):
        return "unknown", "The island is slow to respond. One of its processes may have failed."
    if isinstance(error, paxos_ray.TimedOut):
        return "unknown", (
            "The island's coordinator is not responding. If it is lost, a deputy serves clients "
            "until Ray restarts it."
        )
    if error is not None:
        return "unknown", f"Cannot query the island: {error}"
    if status is None:
        return "waiting", "The island has not responded yet."
    return "stopped" if known.is_stopped else status.health, status.health_reason


def _summary(status: IslandStatus) -> str:
    voters = sum(citizen.seat != "constituent" for citizen in status.citizens)
    parts = ["embedded" if is_embedded(status) else count(voters, "voter")]
    if readers := len(status.citizens) - voters:
        parts.append(count(readers, "read replica"))
    if status.actors:
        parts.append(count(sum(group.actors for group in status.actors), "durable actor"))
    if not is_embedded(status):
        parts.append("in memory" if status.storage is None else "stored on disk")
    if status.state_bytes or status.quota_bytes:
        parts.append(state_size(status))
    return " · ".join(parts)


def _overview(name: str, known: KnownState, most_events: int | None) -> dict[str, Any]:
    heading, status = _heading(name, known), known.status
    # The clock on the coordinator's node may be ahead of the local clock.
    now = max([time.time(), *(s.time for s in known.samples), *(e.time for e in known.events)])
    incidents = incidents_in(known.events)
    marks = {
        event.id: {
            "number": incident.number,
            "severity": incident.cause.severity if incident.resolved_at is None else "info",
        }
        for incident in incidents
        for event in incident.events
    }
    overview = {
        **heading,
        "now": now,
        "incidents": [
            {
                **marks[incident.cause.id],
                "time": incident.events[0].time,
                "title": texts.plain(incident.title),
                "resolved_at": incident.resolved_at,
                "member": incident.member,
                "outcome": texts.plain(incident.outcome),
            }
            for incident in incidents
            if now - incident.events[-1].time < RECENT_S
        ],
        "events": [
            {
                "id": event.id,
                "time": event.time,
                "severity": event.severity,
                "text": texts.plain(event.text),
                "incident": marks.get(event.id),
            }
            for event in known.events[-(most_events or 0) :]
        ],
        "samples": [sample._asdict() for sample in known.samples],
    }
    if status is None:
        return overview
    if is_embedded(status) and known.error is None:
        overview["archive"] = archive_age(status.archive, known.is_stopped)._asdict()
    underway = () if known.error or known.is_stopped else status.underway
    return {
        **overview,
        "failed_runs": sum(group.runs.get("failed", 0) for group in status.actors),
        "safety": _safety(heading["health"], status, known, now)._asdict(),
        "nodes": [asdict(node) for node in nodes_of(status, known.events, incidents, now)],
        "alarms": [] if known.error else [texts.plain(line) for line in status.alarms],
        "releases": [texts.plain(line) for line in release_notes(status)],
        "underway": [texts.plain(line) for line in underway],
    }


def _safety(health: str, status: IslandStatus, known: KnownState, now: float) -> Safety:
    if health == "ended":
        return safety_after_shutdown(status)
    if known.error is not None:
        text = "This page cannot query the island right now."
        if not is_embedded(status):
            text += " The coordinator itself holds no data."
        return Safety("unknown", "Not known", text)
    return safety_of(status, known.events, now)


def archive_age(archive: ArchiveStatus | None, lacks_program: bool) -> Safety:
    """Describe how many recent writes would be lost with the island's disk.

    The overview card that shows how current an embedded island's archive is.
    """
    if lacks_program:  # commands open the directory without its archive
        text = "The archive's age is available only while a program is running the island."
        return Safety("unknown", "Not known", text)
    if archive is None:
        text = "Pass `archive=` to `embed` to keep a continuous backup on another disk or in S3."
        return Safety("unknown", "No archive", text)
    url = texts.plain(paxos_ray.redact_url(archive.url))
    problem = archive.problem and f"Archiving to `{url}` is delayed: {texts.plain(archive.problem)}"
    if archive.position is None or archive.lag_s is None:
        text = f"The first upload to `{url}` has not finished."
        return Safety("exposed", "Not archived yet", problem or text)
    if archive.lag_s:
        title = f"{duration(timedelta(seconds=archive.lag_s))} behind"
        text = f"Older writes are archived in `{url}`."
    else:
        title = "Up to date"
        text = f"All writes are archived in `{url}`."
    is_exposed = problem or archive.lag_s >= _STALE_S
    return Safety("exposed" if is_exposed else "safe", title, problem or text)
