"""An exiting program does not wait for a large checkpoint, so the next start writes it."""

import paxos_ray
from paxos_ray.citizen.persistence import Persistence
from paxos_ray.embedding import opening
from paxos_ray.storage.disk import MIN_LOG_BYTES


class Photo:
    def store(self, size):
        self.content = bytes(size)

    def size(self):
        return len(self.content)


def test_a_long_replay_is_not_repeated(embed, monkeypatch):
    limits = paxos_ray.Limits(cache_bytes=20_000)
    island = embed(limits=limits)
    island.actors("photos", Photo)["first"].store(50_000)
    island.shutdown()  # moves the actors to the state file

    monkeypatch.setattr(Persistence, "checkpoint_if_due", lambda _: None)
    with monkeypatch.context() as patch:
        patch.setattr(Persistence, "save", lambda _: None)
        island = embed(limits=limits)
        photos = island.actors("photos", Photo)
        for key in "abcdef":
            photos[key].store(MIN_LOG_BYTES // 5)
        island.shutdown()

    monkeypatch.setattr(opening, "LONG_START_S", -1)
    island = embed(limits=limits)
    assert island._running.server.citizen.persistence.disk.log_weight < MIN_LOG_BYTES
    assert island.actors("photos", Photo)["f"].size() == MIN_LOG_BYTES // 5
