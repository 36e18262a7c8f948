"""All requests that their callers no longer wait for are withdrawn, many at a time."""

from concurrent.futures import wait
from typing import Any

import pytest

from paxos_ray import TimedOut
from paxos_ray.handles.background import running_tasks
from tests.handles.scripted_island import Island, lock

SOON_S = 30.0
COUNT = 100


def test_many_requests_are_withdrawn_concurrently(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_ray.client.live_iterator.ANSWER_S", 0.0)
    script: list[tuple[str, Any]] = [("acquire", None)] * COUNT
    island = Island(*script, *[("release", ())] * COUNT)
    of_earlier_tests = set(running_tasks)
    for _ in range(COUNT):
        with pytest.raises(TimedOut):
            lock(island).acquire(timeout_s=0)
    withdrawals = running_tasks - of_earlier_tests
    assert len(withdrawals) == COUNT
    for number, response in enumerate(list(island.responses)):
        response.set_result((True, number))
    assert not wait(withdrawals, SOON_S).not_done
    released = sorted(arguments[0] for method, arguments in island.called if method == "release")
    assert released == list(range(COUNT))
