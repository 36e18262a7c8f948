"""The environment variables that `hosting.task_versions` uses to set up a Ray worker."""

from collections.abc import Mapping
from typing import Final

from paxos_ray.transport.ray_internals import SETUP_HOOK_VARIABLE

VERSION_VARIABLE: Final = "PAXOS_RAY_SOURCE_VERSION"

USER_HOOK_VARIABLE: Final = "PAXOS_RAY_SOURCE_NEXT_HOOK"
"""The user's setup hook. Ray supports only one hook, so this package's hook calls the user's."""


def without_version(variables: Mapping[str, str]) -> dict[str, str]:
    """Return a `runtime_env`'s `env_vars` as the user originally specified them."""
    own = dict(variables)
    hook = own.pop(USER_HOOK_VARIABLE, "")
    if own.pop(VERSION_VARIABLE, ""):
        own.pop(SETUP_HOOK_VARIABLE, None)
        if hook:
            own[SETUP_HOOK_VARIABLE] = hook
    return own
