"""What a replica makes of the logs of `store_logs`. A release runs this file as a program."""

from __future__ import annotations

import lzma
import pickle
import sys
from collections.abc import Iterator
from pathlib import Path

import paxos_ray
from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.position import Position
from paxos_ray.machines.replica.replica import Replica

FILE_NAME = "store-logs.pickle.xz"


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
    path = Path(__file__).parent / paxos_ray.__version__ / FILE_NAME
    if path.exists():
        sys.exit(f"{path} exists: what was released stays as it is")
    logs = pickle.load(sys.stdin.buffer)
    path.write_bytes(lzma.compress(pickle.dumps([(log, list(outcomes(log))) for log in logs])))
