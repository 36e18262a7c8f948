"""Linux's file descriptors for processes. Conda's Python has no functions for them."""

import ctypes
import os

_SEND_SIGNAL, _OPEN = 424, 434  # these system calls have the same numbers on x86 and Arm


def pidfd_open(pid: int) -> int:
    """Return a descriptor that becomes readable when the process exits."""
    return _system_call(_OPEN, pid, 0)


def pidfd_send_signal(descriptor: int, number: int) -> None:
    _system_call(_SEND_SIGNAL, descriptor, number, 0, 0)


def _system_call(*arguments: int) -> int:
    result: int = ctypes.CDLL(None, use_errno=True).syscall(*map(ctypes.c_long, arguments))
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result
