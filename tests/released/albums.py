"""Durable actors, runs and idempotency keys whose tables are too large to stay in the memory of a
stored island. `client.py` loads this by its path. It only uses the API of release 0.12.0."""

from random import Random

import paxos_ray

ALBUMS = 4
PHOTOS = 9
PHOTO_BYTES = 500_000  # together more than a quarter of the default `cache_bytes`


class Album:
    def __init__(self):
        self.photos = paxos_ray.DurableList()

    def add(self, seed):
        self.photos.append(Random(seed).randbytes(PHOTO_BYTES))
        return len(self.photos)

    @paxos_ray.query
    def is_intact(self):
        return list(self.photos) == [Random(seed).randbytes(PHOTO_BYTES) for seed in range(PHOTOS)]

    @paxos_ray.workflow
    async def order(self):
        price = await paxos_ray.step(abs, -5)
        return price * await paxos_ray.context().receive("copies")


def add_photos(albums):
    """Each call has a key, so calling this again changes nothing."""
    for key in range(ALBUMS):
        for seed in range(PHOTOS):
            assert albums[key].add.options(idempotency_key=str(seed))(seed) == seed + 1


def fill_albums(island):
    """Add the photos, a run that has ended, and one that waits."""
    albums = island.actors("albums", Album, hosts=1)
    add_photos(albums)
    albums["open"].order.options(run_id="order").start()
    ended = albums["ended"].order.options(run_id="order").start()
    ended.signal("copies", 2)
    assert ended.result() == 10


def check_albums(island):
    """Check all that `fill_albums` has added. The run that waits ends."""
    albums = island.actors("albums")
    add_photos(albums)
    assert all(albums[key].is_intact() for key in range(ALBUMS))
    albums.run("open", "order").signal("copies", 3)
    assert [albums.run(key, "order").result() for key in ("ended", "open")] == [10, 15]
