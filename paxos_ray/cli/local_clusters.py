"""Finds the Ray clusters on this machine by their processes, without importing Ray."""

from __future__ import annotations

import re
from contextlib import suppress

from paxos_ray.system import command_lines, variable_of

_RAYLET = re.compile(r"(?:(?:/(?:(?! -).)*|\S*)/)?raylet -.*?-gcs-address=(\S+)")
"""The command line of a raylet. Its absolute path may have blanks."""


def clusters() -> dict[str, bool]:
    """The Ray clusters with a node on this machine: a dict from the address to whether the cluster
    needs a token. That is False if this user may not read the environment of its process.

    Each node runs a process `raylet`, with the address of its cluster on the command line. Nodes in
    other network namespaces (containers) cannot be reached at that address, and are left out.
    """
    found: dict[str, bool] = {}
    with suppress(OSError):  # then Ray looks for a cluster itself
        for pid, command in command_lines().items():
            if raylet := _RAYLET.match(command):
                token = variable_of(pid, "RAY_AUTH_MODE").lower() == "token"
                found[raylet[1]] = found.get(raylet[1], False) or token
    return dict(sorted(found.items()))
