"""The environments of Ray's jobs, and how they are combined and compared for hosts.

They have the values of variables, so they are sent between processes, but never stored or shown.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

RuntimeEnv = Mapping[str, Any]

FILES: Final = ("working_dir", "py_modules")
PACKAGES: Final = ("pip", "uv", "conda")
NICENESS: Final = "RAY_worker_niceness"

_IMAGES: Final = ("container", "image_uri")
_UPLOADED: Final = "gcs://"
_REFERENCE: Final = re.compile(r"\$(?=[\w{])")
_PLAIN_DOLLAR: Final = "$${PAXOS_RAY_UNSET}"
_MIN_HIDDEN_LENGTH: Final = 4  # a shorter value is part of most texts by chance


class Environment(NamedTuple):
    """What a process passes on to the Ray actors that it creates. `namespace` is empty if Ray has
    made it up."""

    job: str
    namespace: str
    runtime_env: RuntimeEnv

    def over(self, launcher: Environment) -> Environment:
        """This environment, with what only that of the `launcher` has."""
        return self._replace(runtime_env=layered(launcher.runtime_env, self.runtime_env))

    def parts(self, override: RuntimeEnv) -> dict[str, object]:
        """All that the environment has under the `override`, by the names that users are told. What
        Ray and this package set for themselves is left out."""
        fields = layered(self.runtime_env, override)
        variables = fields.pop("env_vars", {})
        return {
            **{
                f"the variable {name}": variables[name]
                for name in sorted(variables)
                if name != NICENESS and not name.startswith("__RAY")
            },
            **{
                name: fields[name]
                for name in sorted(fields)
                if name not in ("config", "excludes") and not name.startswith("_")
            },
            **({"the namespace": self.namespace} if self.namespace else {}),
        }

    def differences(self, other: Environment, override: RuntimeEnv) -> list[str]:
        """The names of the `parts` that differ."""
        mine, theirs = self.parts(override), other.parts(override)
        return [name for name in {**mine, **theirs} if mine.get(name) != theirs.get(name)]


class Origin(NamedTuple):
    """The environments from which that of a group's hosts was made."""

    launcher: Environment
    deployer: Environment

    @property
    def environment(self) -> Environment:
        """The environment of the hosts, without their `ray_options`."""
        return self.deployer.over(self.launcher)


def layered(lower: RuntimeEnv, upper: RuntimeEnv) -> dict[str, Any]:
    """One `runtime_env` over another. As in Ray, variables are merged, and other fields replaced.
    But `py_modules` are merged, too, since the launcher may have shipped this package with them."""
    upper = {name: value for name, value in upper.items() if value}
    fields = {
        name: value
        for name, value in lower.items()
        if value and not any(_exclude_each_other(name, other) for other in upper)
    }
    merged = {**fields, **upper}
    if "env_vars" in fields:
        merged["env_vars"] = {**fields["env_vars"], **merged["env_vars"]}
    if "py_modules" in fields:
        merged["py_modules"] = list(dict.fromkeys([*merged["py_modules"], *fields["py_modules"]]))
    return merged


def with_exact_values(variables: Mapping[str, str]) -> RuntimeEnv:
    """A `runtime_env` that sets just these values. Ray would expand the `$HOME` in a password. So
    such a dollar is followed by a variable that is not set, which Ray removes afterwards."""
    escaped = {name: _REFERENCE.sub(_PLAIN_DOLLAR, value) for name, value in variables.items()}
    return {"env_vars": escaped}


def without_values(text: str, variables: Iterable[tuple[str, str]]) -> str:
    """An error's text, in which the values of these variables are replaced by their names."""
    names = {
        value.replace(_PLAIN_DOLLAR, "$"): name
        for name, value in variables
        if len(value) >= _MIN_HIDDEN_LENGTH
    }
    values = "|".join(map(re.escape, sorted(names, key=len, reverse=True)))
    return re.sub(values, lambda found: f"${names[found[0]]}", text) if names else text


def has_uploads(runtime_env: RuntimeEnv) -> bool:
    """Whether a `runtime_env` names files that were uploaded to the cluster. Ray deletes these when
    the last job or detached actor that has them ends."""
    files = [runtime_env.get("working_dir") or "", *(runtime_env.get("py_modules") or ())]
    return any(str(each).startswith(_UPLOADED) for each in files)


def _exclude_each_other(field: str, other: str) -> bool:
    """Whether Ray refuses a `runtime_env` with both of these fields."""
    both = {field, other}
    has_image = not both.isdisjoint(_IMAGES)
    return both.issubset(PACKAGES) or (has_image and both.isdisjoint(("env_vars", "config")))
