"""How hosts warn."""

import logging

import pytest

from paxos_ray import context
from paxos_ray.durable.runtime.diagnostics.notices import MAX_NOTICE_LENGTH, MAX_NOTICES
from paxos_ray.testing import LocalIsland


class Noisy:
    def warn(self, *texts: str) -> int:
        for text in texts:
            context()._group.warn(text)
        return len(texts)


def test_a_host_logs_each_notice_once_and_limits_their_number(
    island: LocalIsland, caplog: pytest.LogCaptureFixture
) -> None:
    actors = island.actors("noisy", Noisy, hosts=1)
    actors[1].warn("a", "a")
    actors[2].warn("a", "b" * 2 * MAX_NOTICE_LENGTH)
    assert caplog.messages == [f"the actors 'noisy': {x}" for x in ("a", "b" * MAX_NOTICE_LENGTH)]
    actors[1].warn(*map(str, range(2 * MAX_NOTICES)))
    assert len(caplog.messages) == MAX_NOTICES


def test_a_broken_filter_does_not_fail_the_turn(
    island: LocalIsland, monkeypatch: pytest.MonkeyPatch
) -> None:
    actors = island.actors("noisy", Noisy)
    monkeypatch.setattr(logging.getLogger("paxos_ray"), "filters", [lambda _: 1 / 0])
    assert actors[1].warn("a") == 1
