"""The events that a call must publish, derived from the model's states before and after it."""

from collections import Counter
from typing import Any

from tests.simulator.workloads.models.queue import outcome

Events = list[tuple[Any, Any]]

ENDS = {"over": "expired", "session_ended": "ended", "cancel": "cancelled"}
ENDS |= dict.fromkeys(("confirm", "cancel_unless_id"), "cancelled")


def expected_events(kind: str, before: Any, after: Any, method: str, events: Events) -> None:
    """Assert that exactly the expected events were published."""
    if kind == "map":
        _map(dict(before.pairs), dict(after.pairs), method, events)
        return
    if method in ("proclaim", "set"):  # every value is published, even if it is the same again
        assert [event[0] for _, event in events] in ([], ["proclaimed"], ["set"])
        assert events or before == after
        events = []
    published = Counter((key, event[0]) for key, event in events)
    expected = Counter(_KINDS[kind](before, after, method))
    assert published == expected, f"{method}: {events} were published, {dict(expected)} should be"
    if kind in ("lock", "semaphore", "election"):
        labels = {
            each.number: each.label for s in (before, after) for each in (*s.held, *s.wait_queue)
        }
        for key, event in events:
            assert event[0] == "resized" or event[1:] == (key, labels[key])
    if kind == "queue":
        for key, event in events:
            if event[0] == "taken":
                (item,) = [i for i in after.items if i.taker == key]
                assert event == ("taken", key, item.visible)


def _map(before: dict[str, Any], after: dict[str, Any], method: str, events: Events) -> None:
    last = dict(events)
    assert method == "transaction" or len(last) == len(events), "a key was published twice"
    revisions = {event[-1] for _, event in events}
    assert len(revisions) <= 1, "one call, one revision"
    for key in {*before, *after, *last}:
        old, new = before.get(key), after.get(key)
        if new is not None and (old is None or old.version != new.version):
            assert last[key] == ("put", new.value, new.version)
        elif new is None and old is not None:
            why = ENDS.get(method, "deleted")
            assert last[key][0] == why
        elif new is None:
            assert method == "transaction" and last[key][0] == "deleted"
        else:
            assert key not in last


def _grants(kind: str, before: Any, after: Any, method: str) -> list[tuple[Any, str]]:
    granted, released = ("elected", "resigned") if kind == "election" else ("granted", "released")
    held, queued = (
        ({h.number for h in s.held} for s in (before, after)),
        {w.number for w in before.wait_queue},
    )
    old, new = held
    waits = {w.number for w in after.wait_queue}
    expected = [(number, granted) for number in new - old if number in queued or kind == "election"]
    expected += [(number, ENDS.get(method, released)) for number in old - new]
    expected += [(number, ENDS[method]) for number in queued - waits - new]
    if before.limit != after.limit:
        expected.append((None, "resized"))
    return expected


def _barrier(before: Any, after: Any, method: str) -> list[tuple[Any, str]]:
    expected = [(gathering, "opened") for gathering in range(before.opened + 1, after.opened + 1)]
    inside = [{p.gathering for p in s.present if p.gathering <= s.opened} for s in (before, after)]
    expected += [(gathering, "emptied") for gathering in inside[0] - inside[1]]
    present = {party.ticket for party in after.present}
    expected += [
        (party.gathering, ENDS[method])
        for party in before.present
        if party.gathering > after.opened and party.ticket not in present
    ]
    if before.gate != after.gate:
        expected.append(("gate", "held" if after.gate else "lifted"))
    return expected


def _queue(before: Any, after: Any, method: str) -> list[tuple[Any, str]]:
    old, new = ({i.id: i for i in s.items} for s in (before, after))
    expected: list[tuple[Any, str]] = [(("item", id), "put") for id in new if id not in old]
    dead = [{i.id for i in s.dead} for s in (before, after)]
    gone = {"clear": "cleared", "remove": "removed", "drop": "dropped"}.get(method, "done")
    expected += [(("item", id), "dead" if id in dead[1] else gone) for id in old if id not in new]
    expected += [(("item", id), gone) for id in dead[0] - dead[1] if id not in new]
    for number in {r.number for r in before.requests} & {r.number for r in after.requests}:
        was, now = (outcome(state, number)[0] for state in (before, after))
        if was != now != "waiting":
            expected.append((number, now))
    left = {r.number for r in after.requests}
    expected += [
        (r.number, "gone")
        for r in before.requests
        if r.number not in left and (r.keep_ms or method == "session_ended")
    ]
    expected += [
        (("item", id), "returned")
        for id in old
        if id in new and old[id].taker is not None and new[id].taker != old[id].taker
    ]
    waiting = {t.number for t in before.takers if t.item is None}
    takers = {t.number: t for t in after.takers}
    expected += [(n, "taken") for n in waiting if n in takers and takers[n].item is not None]
    ended = {t.number for t in before.takers} - set(takers)
    if method in ENDS:
        expected += [(number, ENDS[method]) for number in ended]
    full = [s.limit is not None and len(s.items) >= s.limit for s in (before, after)]
    if full == [True, False]:
        expected.append(("room", "room"))
    if old and not new:
        expected.append(("empty", "empty"))
    return expected


def _list(before: tuple[Any, ...], after: tuple[Any, ...], method: str) -> list[tuple[Any, str]]:
    if method in ("append", "appendleft", "extend"):
        return [(None, "added")] * (len(after) - len(before))
    if method in ("pop", "popleft"):
        return [(None, "removed")] * (len(before) - len(after))
    return [(None, "trimmed")] * (method in ("trim", "clear") and before != after)


def _set(before: Any, after: Any, method: str) -> list[tuple[Any, str]]:
    (_, old), (_, new) = before, after
    expected = [(value, "added") for number, value in new if (number, value) not in old]
    return expected + [(value, "removed") for number, value in old if (number, value) not in new]


_KINDS: dict[str, Any] = {
    "lock": lambda *states: _grants("lock", *states),
    "semaphore": lambda *states: _grants("semaphore", *states),
    "election": lambda *states: _grants("election", *states),
    "barrier": _barrier,
    "queue": _queue,
    "sequence": lambda *states: [],
    "list": _list,
    "set": _set,
}
