"""The model of the sequence."""

from typing import Any, override

from paxos_ray.simulation.histories.history import InvalidHistory
from tests.simulator.workloads.models.model import ObjectModel


class SequenceModel(ObjectModel):
    """See `machines.Sequence`. The state is the highest number that was reserved."""

    kind = "sequence"
    initial = 0

    @override
    def step(self, state: int, method: str, arguments: tuple[Any, ...]) -> tuple[int, Any]:
        match method, arguments[1:]:
            case "reserve", count:
                return state + sum(count or [1]), state + 1
            case "advance", (least,):
                state = least - 1 if least - 1 > state else state
                return state, state + 1
            case "next", ():
                return state, state + 1
            case ("session_ended", ()) | ("over", ((),)):
                return state, None
        raise InvalidHistory(f"a sequence has no {method}{arguments[1:]!r}")
