"""What a replica makes of the logs of `store_logs`. Release 0.13.0 runs this file as a program."""

from __future__ import annotations

import lzma
import pickle
import sys
from collections.abc import Iterator
from pathlib import Path

import paxos_ray
from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.position import Position
from paxos_ray.machines import Replica

PATH = Path(__file__).parent / "0.13.0" / "store-logs.pickle.xz"


def outcomes(log: list[tuple[int, bytes]]) -> Iterator[object]:
    """The replies and events of each entry, and when the next one is due. Now and then there are
    also the digests and sizes of the groups, after which the state goes through a snapshot."""
    replica = Replica()
    replica.apply(Entry(Position(1, 0), NOTHING, 0, None))
    for number, (stamp, body) in enumerate(log, 1):
        applied = replica.apply(Entry(Position(1, number), Position(1, number - 1), stamp, body))
        replies = [reply.value for reply in applied.replies]
        yield number, replies, repr(applied.events), replica.due()
        if number % 40 == 0:
            sizes = [replica.query(name, "actors.summary")["size"] for name in "ab"]
            yield number, replica.digests(), sizes
        if number % 120 == 0:
            replica.restore(pickle.loads(pickle.dumps(replica.snapshot())))


if __name__ == "__main__":
    assert paxos_ray.__version__ == PATH.parent.name
    logs = pickle.load(sys.stdin.buffer)
    PATH.write_bytes(lzma.compress(pickle.dumps([(log, list(outcomes(log))) for log in logs])))
