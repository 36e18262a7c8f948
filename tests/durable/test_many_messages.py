"""A turn can send as many messages as the manual says."""

import pytest

import paxos_ray
from paxos_ray import TooLarge
from paxos_ray.testing import LocalIsland


class Sender:
    def ignore(self) -> None:
        pass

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
