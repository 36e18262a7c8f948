"""Hides Linux-only features from the package so that it takes its macOS code paths."""

import os
import socket
from collections.abc import Callable
from pathlib import Path
from types import ModuleType

HIDDEN = {
    os: ("memfd_create", "sched_getaffinity", "pidfd_open", "fdatasync"),
    socket: ("MSG_CMSG_CLOEXEC", "TCP_KEEPIDLE", "TCP_USER_TIMEOUT"),
}


def hide_linux(
    system: ModuleType,
    replace: Callable[[object, str, object], None] = setattr,
    delete: Callable[[object, str], None] = delattr,
) -> None:
    """Hide Linux-only features.

    `system` is `paxos_ray.system`. To limit the effect to one test, pass the methods of a
    `monkeypatch`.
    """
    replace(system, "LINUX", False)
    replace(system, "PROC", Path("/there/is/no/proc"))
    replace(system, "CGROUPS", Path("/there/are/no/cgroups"))
    replace(os, "process_cpu_count", os.cpu_count)  # on Linux, it calls `sched_getaffinity`
    for module, names in HIDDEN.items():
        for name in names:
            if hasattr(module, name):
                delete(module, name)
