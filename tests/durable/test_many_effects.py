"""A turn can send as many messages and set as many timers as the manual says."""

import pytest

import paxos_ray
from paxos_ray import TooLarge
from paxos_ray.durable.context import MAX_TIMERS, ActorContext
from paxos_ray.testing import LocalIsland


class Sender:
    def ignore(self) -> None:
        pass

    def postpone(self, count: int) -> None:
        for number in range(count):
            paxos_ray.context().after(86_400_000, "ignore", name=str(number))

    def swap(self) -> None:
        paxos_ray.context().cancel("0")
        paxos_ray.context().after(86_400_000, "ignore", name="new")
        paxos_ray.context().after(86_400_000, "ignore", name="0")

    def scatter(self) -> None:
        """Send until that fails. The failure undoes the turn, so no message is delivered."""
        recipient = paxos_ray.context().island.actors("senders")["recipient"]
        for count in range(20_000):
            try:
                recipient.ignore.send()
            except TooLarge as error:
                raise ValueError(count, str(error)) from None


def test_a_turn_can_send_about_8_000_messages(paxos_island: LocalIsland) -> None:
    with pytest.raises(ValueError, match="about 8,000 small messages") as raised:
        paxos_island.actors("senders", Sender)["a"].scatter()
    assert 8_000 <= raised.value.args[0] < 10_000


def test_replacing_timers_does_not_count_them(
    paxos_island: LocalIsland, monkeypatch: pytest.MonkeyPatch
) -> None:
    sender = paxos_island.actors("senders", Sender)["a"]
    sender.postpone(MAX_TIMERS)
    with monkeypatch.context() as patch:
        patch.delattr(ActorContext, "_timers_with")
        sender.postpone(MAX_TIMERS)
    with pytest.raises(TooLarge, match="1,000 timers"):
        sender.postpone(MAX_TIMERS + 1)
    with pytest.raises(TooLarge, match="1,000 timers"):
        sender.swap()
