"""An island's object list, and the sheets for every kind except durable actors."""

import time
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict
from datetime import UTC, datetime
from typing import Any, NamedTuple

from paxos_ray import UnknownMethod
from paxos_ray.cli.ui import texts
from paxos_ray.cli.ui.sheets import (
    MAX_PARAMETER_LENGTH,
    PAGE_ROWS,
    Cell,
    Sheet,
    Table,
    code,
    first_rows,
    link,
)
from paxos_ray.cli.ui.texts import count
from paxos_ray.island.viewer import GROUP_SUMMARY, Viewer
from paxos_ray.machines.values.reprs import byte_size

_PAGE_BYTES = 256 << 10
_VALUE_LENGTH = 100_000  # characters to show of a value on its own sheet

_LISTED_PER_S = 2_000
"""The object list is cached for one second per this many objects.

A citizen has to pause its other work to build the list.
"""

_KIND_NAMES = {
    "actors": "durable actors",
    "object": "replicated class",
    "rate_limiter": "rate limiter",
}


def _number(value: int) -> str:
    return f"{value:,}" if abs(value) < 1 << 128 else texts.literal(value, 60)


def _actors_summary(summary: dict[str, Any]) -> str:
    dead = f", {count(summary['dead'], 'dead message')}" if summary["dead"] else ""
    return f"{count(summary['actors'], 'actor')} of {texts.plain(summary['class'])}{dead}"


def _rate(limit: tuple[int, float] | dict[str, tuple[int, float]] | None) -> str:
    if isinstance(limit, dict):
        return ", ".join(f"{texts.plain(name)}: {_rate(quota)}" for name, quota in limit.items())
    return "no rate" if limit is None else f"{_number(limit[0])} per {limit[1]:,.12g} s"


def _amount(amount: int | dict[str, int]) -> str:
    if isinstance(amount, dict):
        return ", ".join(f"{texts.plain(name)}: {_number(each)}" for name, each in amount.items())
    return _number(amount)


_SUMMARIES: dict[str, tuple[str, Callable[[Any], str]]] = {
    "actors": (GROUP_SUMMARY, _actors_summary),
    "barrier": ("barrier.waiting", lambda parties: f"{len(parties):,} waiting"),
    "counter": ("value", _number),
    "election": ("election.leader", lambda leader: "has a leader" if leader else "no leader"),
    "list": ("list.size", lambda size: count(size, "value")),
    "lock": ("lock.holder", lambda holder: "held" if holder else "free"),
    "map": ("map.count", lambda size: count(size, "key")),
    "queue": ("queue.size", lambda size: count(size, "job")),
    "rate_limiter": ("rate_limiter.limit", _rate),
    "semaphore": ("semaphore.available", lambda free: f"{_number(free)} free"),
    "sequence": ("sequence.next", lambda number: f"next: {_number(number)}"),
    "set": ("set.size", lambda size: count(size, "value")),
}
"""The query for each object kind, and a function that summarizes its result."""


class ObjectList:
    """Searches an island's objects."""

    def __init__(self, viewer: Viewer) -> None:
        self.viewer = viewer
        self._objects: list[tuple[str, str, str]] = []
        self._valid_until = 0.0

    def page(self, search: str, kind: str, start: str, sizes: dict[str, int]) -> dict[str, Any]:
        """Return a page of matching objects and the number of matches of each kind.

        Args:
            search: A substring that names must contain.
            kind: The kind of object to list, or an empty string for all kinds.
            start: The name to start from.
            sizes: The sizes of the largest objects, in bytes.
        """
        if time.monotonic() >= self._valid_until:
            self._objects = self.viewer.objects()
            self._valid_until = time.monotonic() + len(self._objects) / _LISTED_PER_S
        wanted = search.casefold()
        found = [row for row in self._objects if wanted in row[0].casefold()]
        kinds = sorted(Counter(row[1] for row in found).items())
        rest = [row for row in found if kind in ("", row[1]) and row[0] >= start]
        rows = rest[:PAGE_ROWS]
        table = Table(
            "Objects",
            ["Name", "Kind", "Content", "Size"],
            [
                [
                    link(name, object=name),
                    _KIND_NAMES.get(its_kind, its_kind),
                    summary,
                    byte_size(sizes[name]) if name in sizes else "",
                ]
                for (name, its_kind, _), summary in zip(rows, self._summaries(rows), strict=True)
            ],
            "No object matches." if self._objects else "This island has no objects yet.",
            search="Search by name",
            cursor="from",
            next=_cursor(rest[PAGE_ROWS][0] if len(rest) > PAGE_ROWS else None),
        )
        return {
            "kinds": [(each, _KIND_NAMES.get(each, each), number) for each, number in kinds],
            "table": asdict(table),
        }

    def _summaries(self, rows: list[tuple[str, str, str]]) -> Iterable[str]:
        queries = [(name, _SUMMARIES[kind][0], ()) for name, kind, _ in rows if kind in _SUMMARIES]
        try:
            answers = iter(self.viewer.read_all(queries))
        except Exception:
            self._valid_until = 0.0  # one of the objects may have been retired
            raise
        return [
            _SUMMARIES[kind][1](next(answers)) if kind in _SUMMARIES else texts.plain(class_name)
            for _, kind, class_name in rows
        ]


def _cursor(key: str | None) -> str | None:
    """Return the cursor for a page that starts at `key`, or just before a very long key."""
    return None if key is None else texts.to_parameter(key[:MAX_PARAMETER_LENGTH])


class Request(NamedTuple):
    """A request to display an object.

    Attributes:
        search: The key prefix to filter by.
        start: The cursor where the page starts.
        choice: The value of the selected `Choice`.
        typed: The text entered in each `Field`.
        is_stopped: Whether the island is embedded and no program is running it.
    """

    viewer: Viewer
    name: str
    kind: str
    search: str = ""
    start: str = ""
    choice: str = ""
    typed: Mapping[str, str] = {}
    is_stopped: bool = False

    def read(self, *queries: str | tuple[Any, ...]) -> list[Any]:
        """Query the object. Each query is a method name or a tuple of name and arguments."""
        calls = [(query,) if isinstance(query, str) else query for query in queries]
        return self.viewer.read_all(
            (self.name, f"{self.kind}.{method}", tuple(arguments)) for method, *arguments in calls
        )

    def sheet(self, facts: dict[str, str], *tables: Table) -> Sheet:
        """Build the object's sheet from facts and tables."""
        kind = _KIND_NAMES.get(self.kind, self.kind)
        return Sheet(texts.name_text(self.name), kind, facts, list(tables))


def entry_sheet(request: Request, key: str) -> Sheet:
    """Build the sheet for one map key."""
    (entry,) = request.read(("entry", key))
    if entry is None:
        raise LookupError(f"the map has no key {texts.literal(key, 200)}")
    value, version, _, expires, owner = entry
    ends = "after its time to live" if expires is not None else "never"
    facts = {
        "Version": f"{version:,}",
        "Expires": f"with session {_session(owner)}" if owner else ends,
    }
    cell = {"code": texts.literal(value, _VALUE_LENGTH), "whole": True}
    return Sheet(texts.name_text(key), "map key", facts, [Table("Value", [], [[cell]], "")])


def _map(request: Request) -> Sheet:
    prefix = request.search
    (entries, following), size, matches, revision = request.read(
        ("page", prefix, request.start or None, _PAGE_BYTES), "count", ("count", prefix), "revision"
    )
    rows: list[list[Cell]] = [
        [link(key, object=request.name, key=key), code(value), f"{version:,}"]
        for key, value, version in entries[:PAGE_ROWS]
    ]
    keys = Table(
        "Keys",
        ["Key", "Value", "Version"],
        rows,
        "No keys with this prefix." if prefix else "The map is empty.",
        note=f"{count(matches, 'key')} with this prefix." if prefix and matches else "",
        search="Search by key prefix",
        cursor="from",
        next=_cursor(entries[PAGE_ROWS][0] if len(entries) > PAGE_ROWS else following),
    )
    return request.sheet({"Keys": f"{size:,}", "Changes": f"{revision:,}"}, keys)


def _queue(request: Request) -> Sheet:
    most = PAGE_ROWS + 1
    size, ready, taken, limit, items, deliveries, dead = request.read(
        "size", "ready", "taken", "limit", ("peek", most), ("deliveries", most), ("dead", most)
    )
    delayed: list[tuple[int, Any, int, int]] = []
    if size > ready + taken:
        with suppress(UnknownMethod):  # an earlier release can only count them
            (delayed,) = request.read(("delayed", most))
    facts = {
        "Waiting": f"{ready:,}",
        "Delayed": f"{max(0, size - ready - taken):,}",
        "In progress": f"{taken:,}",
        "Dead": _how_many(dead),
        "Limit": "none" if limit is None else _number(limit),
    }
    taken_items = request.read(*(("item", id) for _, id, _, _ in deliveries))
    return request.sheet(
        facts,
        _jobs("Waiting jobs", items),
        *([_jobs("Delayed jobs, soonest first", delayed)] if delayed else []),
        first_rows(
            "Jobs in progress",
            ["ID", "Value", "Attempts", "Session"],
            [
                [str(id), code(item[0]), str(item[2]), _session(session)]
                for (_, id, _, session), item in zip(deliveries, taken_items, strict=True)
                if item  # otherwise the job finished between the two reads
            ],
            "No jobs in progress.",
        ),
        first_rows(
            "Dead jobs",
            ["ID", "Value", "Attempts", "Reason"],
            [[str(id), code(value), str(tries), code(why)] for id, value, _, tries, why in dead],
            "No dead jobs.",
            "`paxos-ray queue dead` lists them all.",
        ),
    )


def _jobs(title: str, items: list[tuple[int, Any, int, int]]) -> Table:
    rows = [[str(id), code(value), _number(rank), str(tries)] for id, value, rank, tries in items]
    return first_rows(title, ["ID", "Value", "Priority", "Attempts"], rows, "No waiting jobs.")


def _lock(request: Request) -> Sheet:
    holders, waiters = request.read("holders", ("waiters", PAGE_ROWS + 1))
    state = "free" if not holders else "shared" if holders[0][2] else "held"
    rows = [_grant(token, label, session, expires) for token, label, _, expires, session in holders]
    return request.sheet(
        {"State": state, "Waiting": _how_many(waiters)},
        first_rows("Holder", ["Token", *_GRANT_COLUMNS], rows, "Nobody holds the lock."),
        _wait_queue("Waiting for the lock", waiters),
    )


def _semaphore(request: Request) -> Sheet:
    limit, free, holders, waiters = request.read(
        "limit", "available", "holders", ("waiters", PAGE_ROWS + 1)
    )
    rows = [
        [*_grant(token, label, session, expires), _number(permits)]
        for token, label, permits, expires, session in holders
    ]
    return request.sheet(
        {"Permits": _number(limit), "Free": _number(free), "Waiting": _how_many(waiters)},
        first_rows("Holders", ["Token", *_GRANT_COLUMNS, "Permits"], rows, "Nobody has a permit."),
        _wait_queue("Waiting for permits", waiters),
    )


def _rate_limiter(request: Request) -> Sheet:
    most = PAGE_ROWS + 1
    limit, usage, waiters, pauses = request.read(
        "limit", ("usage", most), ("waiters", most), ("pauses", most)
    )
    quotas = [[_quota_key(key), _amount(used), _amount(wanted)] for key, used, wanted in usage]
    ends: list[list[Cell]] = [
        ["all keys" if key is None else code(key), f"{end:%F %T} UTC" if end else "unknown"]
        for key, end in pauses
        if end is None or end > datetime.now(UTC)  # an idle limiter keeps pauses that have ended
    ]
    requests = [
        [str(ticket), _quota_key(key), _amount(amount), _session(session)]
        for ticket, key, amount, session in waiters
    ]
    return request.sheet(
        {"Rate": _rate(limit), "Waiting": _how_many(waiters)},
        *([first_rows("Paused", ["Key", "Until"], ends, "")] if ends else []),
        first_rows("Usage", ["Key", "Used", "Waiting"], quotas, "No recent grants."),
        first_rows(
            "Waiting for quota", ["Ticket", "Key", "Amount", "Session"], requests, "No waiters."
        ),
    )


def _quota_key(key: object) -> Cell:
    return "" if key == "" else code(key)


def _election(request: Request) -> Sheet:
    leader, candidates = request.read("leader", ("candidates", PAGE_ROWS + 1))
    rows = [_grant(leader[0], leader[1], leader[3], leader[2])] if leader else []
    return request.sheet(
        {"Candidates": _how_many(candidates)},
        first_rows("Elected", ["Term", *_GRANT_COLUMNS], rows, "Nobody is elected."),
        _wait_queue("Candidates", candidates),
    )


def _barrier(request: Request) -> Sheet:
    parties, opened, held, waiting = request.read("parties", "opened", "held", "waiting")
    facts = {"Parties needed": _number(parties), "Waiting": f"{len(waiting):,}"}
    facts |= {"Times opened": f"{opened:,}", "Gate": "closed" if held else "open"}
    return request.sheet(facts, _wait_queue("Waiting parties", waiting))


def _list(request: Request) -> Sheet:
    start = int(request.start or 0)
    size, values = request.read("size", ("items", start, start + PAGE_ROWS))
    rows = [[f"{index:,}", code(value)] for index, value in enumerate(values, start)]
    following = str(start + PAGE_ROWS) if start + PAGE_ROWS < size else None
    table = Table("Values", ["Index", "Value"], rows, "No values.", cursor="from", next=following)
    return request.sheet({"Values": f"{size:,}"}, table)


def _set(request: Request) -> Sheet:
    page = "page", PAGE_ROWS, int(request.start or 0), _PAGE_BYTES
    size, (values, cursor) = request.read("size", page)
    rows, following = [[code(value)] for value in values], None if cursor is None else str(cursor)
    table = Table("Values", [], rows, "No values.", cursor="from", next=following)
    return request.sheet({"Values": f"{size:,}"}, table)


def _counter(request: Request) -> Sheet:
    return request.sheet({"Value": _number(request.viewer.read(request.name, "value"))})


def _sequence(request: Request) -> Sheet:
    return request.sheet({"Next number": _number(*request.read("next"))})


def _deployed(request: Request) -> Sheet:
    about = request.viewer.describe(request.name)
    rows: list[list[Cell]] = [
        [{"code": texts.plain(method)}, "reads" if reads else "writes"]
        for method, reads in sorted(about["methods"].items())
    ]
    note = "The state is not shown, because only the class's own code can read it."
    facts = {"Class": texts.plain(about["class"]), "Fingerprint": about["fingerprint"][:8]}
    return request.sheet(facts, Table("Methods", ["Method", "Effect"], rows, "None.", note))


SHEETS: dict[str, Callable[[Request], Sheet]] = {
    "barrier": _barrier,
    "counter": _counter,
    "election": _election,
    "list": _list,
    "lock": _lock,
    "map": _map,
    "object": _deployed,
    "queue": _queue,
    "rate_limiter": _rate_limiter,
    "semaphore": _semaphore,
    "sequence": _sequence,
    "set": _set,
}
"""The sheet builder for each object kind."""

_GRANT_COLUMNS = ["Label", "Session", "Held until"]


def _grant(number: int, label: Any, session: Sequence[int], expires: int | None) -> list[Cell]:
    until = "its session ends" if expires is None else "its lease ends"
    return [str(number), _label(label), _session(session), until]


def _wait_queue(title: str, waiters: list[tuple[Any, ...]]) -> Table:
    rows = [[str(ticket), _label(label), _session(rest[-1])] for ticket, label, *rest in waiters]
    return first_rows(title, ["Ticket", "Label", "Session"], rows, "No waiters.")


def _how_many(rows: list[Any]) -> str:
    return f"over {PAGE_ROWS}" if len(rows) > PAGE_ROWS else str(len(rows))


def _label(label: Any) -> Cell:
    return "" if label is None else code(label)


def _session(session: Sequence[int]) -> str:
    return "/".join(map(str, session))
