"""A stored run remembers that a retry lifted the rejection of its message."""

from tests.released import groups
from tests.released.rejections import FILE, Desk
from tests.support.soon import SOON_S


def test_a_lifted_rejection_replays_without_the_gateway(paxos_island):
    desks = groups.resume(paxos_island, FILE, Desk)
    run = desks.run("ann", "r")
    run.signal("go", "sent")
    assert run.result(SOON_S) == "sent"
