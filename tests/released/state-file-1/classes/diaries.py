"""A group with collections, timers, messages and idempotency keys, and a program for it."""

from datetime import timedelta

import paxos_ray


class Diary:
    def __init__(self):
        self.entries = paxos_ray.DurableList()
        self.drafts = paxos_ray.DurableDict()

    def add(self, entry):
        self.entries.append(entry)
        self.drafts[entry] = len(entry)
        paxos_ray.context().after(timedelta(days=365), self.tidy, name="tidy")
        return len(self.entries)

    def tidy(self):
        self.drafts.clear()

    def refuse(self):
        raise PermissionError

    @paxos_ray.query
    def read(self):
        return list(self.entries), dict(self.drafts)


def add(group, key, entry):
    return group[key].add.options(idempotency_key=entry)(entry)


def begin(island):
    """Write the rows that the state file gets."""
    group = island.actors("diaries", Diary, hosts=1, attempts=1)
    for key in ("ann", 7, "gone"):
        add(group, key, "rain")
        add(group, key, "wind")
    group["ann"].refuse.send()
    island.counter("visits").increment.options(idempotency_key="first")(5)


def change(island):
    """Add, replace and remove rows, and clear a range."""
    group = island.actors("diaries")
    add(group, "ann", "sun")
    group[7].tidy()
    group.delete("gone")


def check(island):
    """Check that the island has all this."""
    group = island.actors("diaries")
    assert list(group) == [7, "ann"]
    assert [add(group, "ann", entry) for entry in ("rain", "sun")] == [1, 3]
    assert group["ann"].read() == (["rain", "wind", "sun"], {"rain": 4, "wind": 4, "sun": 3})
    assert group[7].read() == (["rain", "wind"], {})
    assert group.status().timers == 2
    assert [message.method for message in group.dead()] == ["refuse"]
    assert island.counter("visits").increment.options(idempotency_key="first")(5) == 5
