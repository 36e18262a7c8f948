"""A seeded run of the protocol, which tests repeat in other processes."""

import hashlib
import pickle
import random

from tests.core.harness import PING, REPUBLIC, Island, citizen


def history(seed: int) -> str:
    """Run a busy island. Return a digest of every pulse, reply, outcome and log, as pickled."""
    digest = hashlib.sha256()
    rng = random.Random(seed)
    island = Island("abc", "de", "fg", catch_up_entries=2, batch_entries=3)
    for step in range(90):
        island.pass_time(rng.randint(1, PING))
        if step == 40:
            island.crash("a")
            for id in "bcdefg":
                island[id].unreachable(island.now, "a")
        if step % 30 == 10:
            island.join(f"n{step}")
        for id in island.alive():
            island.tick(id)
            for number in range(rng.randint(0, 4)):
                island[id].enqueue(island.now, REPUBLIC, {"step": step, "number": number})
            island[id].confirm(island.now)
            if step % 30 == 10:
                island[id].embark(island.now, REPUBLIC, citizen(f"n{step}"))
            if step == 70:
                island[id].emigrate(island.now, "b")
            island.load(id)
            for _ in range(rng.randint(0, 3)):
                pulse = island[id].outbox()
                if pulse is None:
                    break
                digest.update(pickle.dumps(pulse))
                replies = island.deliver(pulse)
                if rng.random() < 0.05:
                    replies[pulse.envelopes[0].to] = None
                digest.update(pickle.dumps(list(replies.items())))
                island[id].sent(island.now, pulse, replies)
            digest.update(pickle.dumps((island[id].outcomes(), island[id].wakeup)))
    island.check()
    for id in island.legislators:
        digest.update(pickle.dumps((list(island[id].log), island[id].inspect())))
    assert len(island.legislators) > 8
    return digest.hexdigest()
