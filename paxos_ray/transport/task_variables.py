"""The environment variables with which `hosting.task_versions` sets up a worker of Ray."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from paxos_ray.transport.ray_internals import SETUP_HOOK_VARIABLE

VERSION_VARIABLE: Final = "PAXOS_RAY_SOURCE_VERSION"

USER_HOOK_VARIABLE: Final = "PAXOS_RAY_SOURCE_NEXT_HOOK"
"""The setup hook of the user. Ray has room for only one, so that of this package calls it."""


def without_version(variables: Mapping[str, str]) -> dict[str, str]:
    """The `env_vars` of a `runtime_env`, as the user has given them."""
    own = dict(variables)
    hook = own.pop(USER_HOOK_VARIABLE, "")
    if own.pop(VERSION_VARIABLE, ""):
        own.pop(SETUP_HOOK_VARIABLE, None)
        if hook:
            own[SETUP_HOOK_VARIABLE] = hook
    return own
