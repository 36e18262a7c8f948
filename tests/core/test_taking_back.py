"""A change of government that cannot be completed, as some citizens are silent and none is dead."""

import pytest

from paxos_ray.core import Government, Pulse
from paxos_ray.core.messages import Write
from tests.core.harness import PING, TIMEOUT, Island


def removed_by(pulse: Pulse) -> set[str]:
    """Return the citizens that are removed by the change of government in a leader's pulse, if
    any."""
    for envelope in pulse.envelopes:
        request = envelope.request
        if isinstance(request, Write):
            for entry in request.proposals:
                if isinstance(entry.body, Government):
                    return set("abcde") - set(entry.body.citizens)
    return set()


@pytest.mark.parametrize("timeout", [3 * PING, TIMEOUT, 20 * PING])
def test_a_change_is_cancelled_without_waiting_for_silent_citizens(timeout: int) -> None:
    """Of five voters, d and e are silent. When the leader writes the removal of one of them, c
    becomes silent, and the removed citizen returns. The new government has four voters, of which
    only a and b respond. Each candidate is superseded by another before it could know that the
    silent citizens do not respond."""
    island = Island("abc", "de", timeout=timeout, parliament_size=5, parliament_floor=3)
    island.hung |= {"d", "e"}

    def before(pulse: Pulse) -> None:
        if pulse.sender == "a" and removed_by(pulse) & island.hung:
            island.hung = {"c", *"de"} - removed_by(pulse)

    island.before = before
    island.run_until(lambda: "c" in island.hung, 10 * timeout)
    island.run_until(lambda: not island.leaders(), 10 * timeout)
    island.run_until(lambda: bool(island.leaders()), 100 * timeout)
    island.write_through()
    island.check()
