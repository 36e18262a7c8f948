"""Frames are found wherever the received bytes are cut."""

from paxos_ray.lines.frames import ANSWER, CALL, FAILED, FrameReader, frame

FRAMES = [
    (1, CALL, b"write\0body"),
    (2**40, ANSWER, b""),
    (3, FAILED, bytes(300)),
    (4, ANSWER, b"x"),
]


def found(pieces: list[bytes]) -> list[tuple[int, int, bytes]]:
    reader = FrameReader()
    return [each for piece in pieces for each in reader.feed(piece)]


def test_frames_are_read_as_they_were_written() -> None:
    assert found([frame(*each) for each in FRAMES]) == FRAMES


def test_the_bytes_may_be_cut_anywhere() -> None:
    whole = b"".join(frame(*each) for each in FRAMES)
    assert found([whole]) == FRAMES
    assert found([whole[at : at + 1] for at in range(len(whole))]) == FRAMES
    for cut in range(len(whole)):
        assert found([whole[:cut], whole[cut:]]) == FRAMES


def test_an_incomplete_frame_waits_for_its_rest() -> None:
    reader = FrameReader()
    sent = frame(7, ANSWER, b"long" * 1_000)
    assert list(reader.feed(sent[:-1])) == []
    assert list(reader.feed(sent[-1:] + sent)) == [(7, ANSWER, b"long" * 1_000)] * 2
