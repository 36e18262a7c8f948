"""Copies that are closed while they begin to follow an object."""

from __future__ import annotations

from contextlib import contextmanager
from typing import Any

from paxos_ray.handles.follower import Follower


def test_a_copy_that_is_closed_while_it_begins_follows_nothing() -> None:
    followed: list[object] = []

    class Slow(Follower):
        def _open(self) -> Any:
            @contextmanager
            def news() -> Any:
                self.close()  # by another thread, which does not have the news yet
                yield self

            return news()

        def _follow(self, news: Any) -> None:
            followed.append(news)

    follower = Slow()
    follower.run()
    assert followed == []
