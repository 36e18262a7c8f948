"""Races between one program's `renew` and another's `stop_renewal`, without Ray."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from paxos_ray import Superseded
from paxos_ray.island import process_renewal
from paxos_ray.island.control import Control
from paxos_ray.retry import Deadline
from paxos_ray.wire.reports import Progress
from tests.coordinator.reports import report
from tests.support.soon import SOON_S

IDLE = replace(report().progress, to_renew=())
RENEWING = replace(IDLE, shaped=False, to_renew=("a",))
NEXT_TARGET = IDLE.target.next(IDLE.target.citizens)


def control_with(*progress: Progress) -> Mock:
    """Return a control whose coordinator reports this progress, one value for each call."""
    control = Mock(progress=Mock(side_effect=progress), confirm=lambda progress, _: progress)
    control.set_size.return_value = NEXT_TARGET
    control.await_target = lambda *given, **named: Control.await_target(control, *given, **named)
    return control


def test_a_request_to_renew_names_the_target_that_it_started_with() -> None:
    control = control_with(IDLE, RENEWING, replace(IDLE, target=NEXT_TARGET))
    with pytest.raises(Superseded):
        process_renewal.replace_citizens(control, ("a",), SOON_S, Deadline(SOON_S), False)
    (request,) = control.ask.call_args_list
    assert request.args[0] == ("renew", (("a", IDLE.target.version),))


def test_a_stop_does_not_claim_success_after_another_renewal(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(process_renewal, "restart_coordinator", Mock())
    monkeypatch.setattr(process_renewal, "tell_coordinator", Mock())
    later = (replace(progress, target=NEXT_TARGET) for progress in (RENEWING, IDLE))
    with pytest.raises(Superseded, match="has since started another renewal"):
        process_renewal.stop_replacing(control_with(RENEWING, *later), SOON_S, Deadline(SOON_S))
