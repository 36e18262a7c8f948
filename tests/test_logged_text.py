"""Users' text in a log cannot command a terminal, or pass for another record."""

import pytest

from paxos_ray import context, replicated, testing
from paxos_ray.coordinator.relaying.event_log import EventLog
from paxos_ray.wire.settings import Settings

TEXT = "größe 100%s\x1b[2J\r\nisland shop: healthy"
ON_ONE_LINE = "größe 100%s\\x1b[2J\\r\\nisland shop: healthy"
IN_A_TRACEBACK = "ValueError: größe 100%s\\x1b[2J\\r\n    island shop: healthy"


@replicated
class Noisy:
    def warn(self, text: str) -> None:
        context()._group.warn(text)

    def fail(self, text: str) -> None:
        raise ValueError(text)

    def fail_later(self, text: str) -> None:
        context().after(1, self.fail, text)


def test_an_alarm_is_logged_on_one_line(caplog: pytest.LogCaptureFixture) -> None:
    events = EventLog("shop", Settings(), {})
    events.record("alarm", "warning", TEXT)
    assert caplog.messages == [f"island shop: {ON_ONE_LINE}"]
    assert [event.text for event in events.known.events] == [TEXT]


def test_a_host_s_warning_is_logged_on_one_line(caplog: pytest.LogCaptureFixture) -> None:
    with testing.island() as island:
        island.actors("noisy", Noisy)[1].warn(TEXT)
    assert caplog.messages == [f"the actors 'noisy': {ON_ONE_LINE}"]


def test_a_failed_message_has_an_indented_traceback(caplog: pytest.LogCaptureFixture) -> None:
    with testing.island() as island:
        island.actors("noisy", Noisy)[1].fail.send(TEXT)
        with pytest.warns(testing.UnheardError) as warned:
            island.advance(0)
    assert [str(each.message) for each in warned] == caplog.messages
    assert caplog.messages[0].endswith(IN_A_TRACEBACK)


def test_so_has_the_timer_of_an_object() -> None:
    with testing.island() as island:
        island.deploy("noisy", Noisy).fail_later(TEXT)
        with pytest.warns(testing.UnheardError) as warned:
            island.advance(1)
    assert str(warned[0].message).endswith(IN_A_TRACEBACK)
