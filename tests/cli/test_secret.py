"""A secret does not depend on the encoding and the line ending of its file."""

import os

import pytest

from paxos_ray.cli.secret import candidates

SECRET = b"correct horse battery staple"


@pytest.mark.parametrize("line_end", [b"", b"\n", b"\r\n", b"\r"])
def test_a_final_line_break_is_ignored(line_end: bytes) -> None:
    assert candidates(SECRET + line_end) == [SECRET]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-32"])
@pytest.mark.parametrize("line_end", ["", "\n", "\r\n"])
def test_a_byte_order_mark_is_ignored(encoding: str, line_end: str) -> None:
    secret, *others = candidates((SECRET.decode() + line_end).encode(encoding))
    assert secret == SECRET
    assert len(others) == 1, "the secret as earlier releases read it"


def test_random_bytes_are_not_changed() -> None:
    for _ in range(100):
        content = os.urandom(32).strip(b"\r\n").ljust(32, b"x")
        assert content in candidates(content)
