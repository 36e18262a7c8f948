"""Finds local Ray clusters by scanning processes, without importing Ray."""

import re
from contextlib import suppress

from paxos_ray.system import command_lines, variable_of

_RAYLET = re.compile(r"(?:(?:/(?:(?! -).)*|\S*)/)?raylet -.*?-gcs-address=(\S+)")
"""Matches a raylet's command line. Its absolute path may contain spaces."""


def clusters() -> dict[str, bool]:
    """Map the address of each Ray cluster with a local node to whether it needs a token.

    The value is False if the current user cannot read the process's environment.

    Each node runs a `raylet` process with the cluster address on its command line. Nodes in other
    network namespaces (containers) are not reachable at that address and are omitted.
    """
    found: dict[str, bool] = {}
    with suppress(OSError):  # fall back to Ray's own cluster discovery
        for pid, command in command_lines().items():
            if raylet := _RAYLET.match(command):
                token = variable_of(pid, "RAY_AUTH_MODE").lower() == "token"
                found[raylet[1]] = found.get(raylet[1], False) or token
    return dict(sorted(found.items()))
