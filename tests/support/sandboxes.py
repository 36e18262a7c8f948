"""Restrictions that sandboxes impose. Each affects only the calling process and its descendants."""

import ctypes
import errno
import platform
import struct
import subprocess
import sys

import pytest

_RLIMIT_LOCKS = 10
_SYSTEM_CALLS = {"x86_64": (160, 302), "aarch64": (164, 261)}  # setrlimit and prlimit64
_LOAD, _JUMP_IF_EQUAL, _RETURN = 0x20, 0x15, 0x06
_ALLOW, _FAIL = 0x7FFF_0000, 0x0005_0000
_NUMBER, _FIRST, _SECOND, _THIRD = 0, 16, 24, 32  # offsets in `struct seccomp_data`
_PR_SET_SECCOMP, _SECCOMP_MODE_FILTER, _PR_SET_NO_NEW_PRIVS = 22, 2, 38

needs_seccomp = pytest.mark.skipif(
    sys.platform != "linux" or platform.machine() not in _SYSTEM_CALLS,
    reason="it installs a seccomp filter",
)


def imitate_gvisor() -> None:
    """Make `RLIMIT_LOCKS` read-only for this thread and everything that it starts."""
    setrlimit, prlimit = _SYSTEM_CALLS[platform.machine()]
    instructions = [
        (_LOAD, 0, 0, _NUMBER),
        (_JUMP_IF_EQUAL, 0, 2, setrlimit),
        (_LOAD, 0, 0, _FIRST),
        (_JUMP_IF_EQUAL, 7, 8, _RLIMIT_LOCKS),
        (_JUMP_IF_EQUAL, 0, 7, prlimit),
        (_LOAD, 0, 0, _SECOND),
        (_JUMP_IF_EQUAL, 0, 5, _RLIMIT_LOCKS),
        (_LOAD, 0, 0, _THIRD),  # a null pointer only reads the limit
        (_JUMP_IF_EQUAL, 0, 2, 0),
        (_LOAD, 0, 0, _THIRD + 4),
        (_JUMP_IF_EQUAL, 1, 0, 0),
        (_RETURN, 0, 0, _FAIL | errno.EPERM),
        (_RETURN, 0, 0, _ALLOW),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *row) for row in instructions))
    program = struct.pack("HP", len(instructions), ctypes.addressof(code))
    prctl = ctypes.CDLL(None).prctl
    assert prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0
    assert prctl(_PR_SET_SECCOMP, _SECCOMP_MODE_FILTER, program, 0, 0) == 0


def with_own_proc(options: str) -> list[str]:
    """Return a command prefix that mounts a private /proc. Skips the test if that is forbidden."""
    script = f'mount -t proc -o {options} proc /proc && "$@"'
    prefix = ["unshare", "--mount", "--pid", "--kill-child", "sh", "-c", script, "sh"]
    if sys.platform != "linux" or subprocess.run([*prefix, "true"], capture_output=True).returncode:
        pytest.skip("it needs root on Linux")
    return prefix
