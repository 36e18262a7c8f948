"""Copies that are closed while they start to follow an object."""

from contextlib import contextmanager
from typing import Any

from paxos_ray.handles.follower import CopyFollower


def test_a_copy_that_is_closed_while_it_starts_follows_nothing() -> None:
    followed: list[object] = []

    class Slow(CopyFollower):
        def _open(self) -> Any:
            @contextmanager
            def source() -> Any:
                self.close()  # by another thread, which does not have the source yet
                yield self

            return source()

        def _follow(self, source: Any) -> None:
            followed.append(source)

    follower = Slow()
    follower.run()
    assert followed == []
