"""Which outages are corrected as one relay's isolation."""

import uuid

import pytest

from paxos_ray.coordinator.relaying import event_log
from paxos_ray.wire.events import IslandEvent


@pytest.mark.parametrize("names_relay", [True, False], ids=["0.18", "0.17"])
def test_a_real_outage_stays_on_record_although_a_deputy_served_soon_afterward(names_relay):
    observer = event_log.new_observer()

    def event(time, kind, severity):
        id = event_log.event_id(observer) if names_relay else uuid.uuid4().hex
        return IslandEvent(id=id, time=time, kind=kind, severity=severity, text=kind)

    events = [event(100.0, "quorum_lost", "error"), event(103.0, "quorum_regained", "info")]
    observer = event_log.new_observer()
    events.append(event(110.0, "deputy", "warning"))
    assert not list(event_log.corrections(events))
