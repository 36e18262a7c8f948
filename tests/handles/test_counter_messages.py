"""A message to a counter takes its arguments as a call does."""

import pytest

from paxos_ray import InvalidArgument, testing


@pytest.mark.usefixtures("patient_senders")
def test_defaults_and_names_of_arguments_apply() -> None:
    with testing.island() as island:
        counter = island.counter("visits")
        counter.increment.send()
        counter.increment.send(n=4)
        counter.compare_and_set.send(new=9, expected=5)
        with pytest.raises(InvalidArgument, match="increment: too many"):
            counter.increment.send(1, 2)
        assert (counter.value(), island.messages.waiting()) == (9, 0)
