"""Large frames travel in parts, in order within a lane, and only as fast as they arrive."""

import os

import pytest

from paxos_ray.lines.frames import ANSWER, CALL, RECEIPT, frame, frame_head
from paxos_ray.lines.gateway_protocol import MIN_WINDOW_BYTES, PartedFrames
from paxos_ray.system import real_time

LARGE = os.urandom(40 * MIN_WINDOW_BYTES)


class End(PartedFrames):
    def __init__(self):
        super().__init__(self.write)
        self.written = b""

    def write(self, number, kind, body, name):
        self.written += frame_head(number, kind, body, name) + body

    def deliver_to(self, other):
        data, self.written = self.written, b""
        return other.feed(data)


def round_trips(sender):
    """Yield the frames that arrive in each round trip."""
    receiver = End()
    while sender.written:
        yield sender.deliver_to(receiver)
        receiver.deliver_to(sender)


def test_a_small_frame_passes_a_large_one_only_in_another_lane():
    sender = End()
    sender.send("a", 1, CALL, LARGE, b"name\0")
    sender.send("a", 2, ANSWER, b"")
    sender.send("b", 3, ANSWER, b"small")
    assert len(sender.written) < 2 * MIN_WINDOW_BYTES
    arrived = [frame for frames in round_trips(sender) for frame in frames]
    assert arrived == [(3, ANSWER, b"small"), (1, CALL, b"name\0" + LARGE), (2, ANSWER, b"")]
    assert sender.unsent_bytes == 0


@pytest.mark.parametrize("round_trip_s", [0.001, 0.5])
def test_the_window_grows_to_fill_a_network_and_is_forgotten_when_idle(monkeypatch, round_trip_s):
    now = 0.0
    monkeypatch.setattr(real_time, "monotonic", lambda: now)
    sender = End()
    sender.send("a", 1, ANSWER, LARGE)
    for _ in round_trips(sender):
        now += round_trip_s
    assert now < 10 * round_trip_s
    now += 10
    sender.send("a", 2, ANSWER, LARGE)
    assert len(sender.written) < 2 * MIN_WINDOW_BYTES


def test_less_than_a_second_of_parts_is_ahead_of_a_small_frame_at_one_megabit(monkeypatch):
    now, bytes_per_s = 0.0, 125_000
    monkeypatch.setattr(real_time, "monotonic", lambda: now)
    sender, receiver, tick_bytes = End(), End(), bytes_per_s // 100
    sender.send("a", 1, CALL, LARGE)
    while now < 10:
        assert tick_bytes < len(sender.written) < bytes_per_s
        now += 0.01
        data, sender.written = sender.written[:tick_bytes], sender.written[tick_bytes:]
        receiver.feed(data)
        receiver.deliver_to(sender)


def test_parts_count_toward_the_size_limit():
    sender, receiver = End(), End()
    sender.send("a", 1, CALL, LARGE)
    sender.deliver_to(receiver)
    assert receiver.expected_bytes == MIN_WINDOW_BYTES


def test_a_stray_receipt_is_rejected():
    with pytest.raises(ValueError, match="receipt"):
        End().feed(frame(0, RECEIPT, b""))
