"""Combines and compares the Ray job environments that hosts run in.

Environments contain the values of environment variables, so they are sent between processes but
never stored or displayed.
"""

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
_MIN_HIDDEN_LENGTH: Final = 4  # a shorter value would appear in most messages by chance


class Environment(NamedTuple):
    """The environment that Ray actors inherit from the process that creates them.

    `namespace` is empty if Ray generated it.
    """

    job: str
    namespace: str
    runtime_env: RuntimeEnv

    def over(self, launcher: Environment) -> Environment:
        """Return this environment layered on top of the `launcher` environment."""
        return self._replace(runtime_env=layered(launcher.runtime_env, self.runtime_env))

    def parts(self, override: RuntimeEnv) -> dict[str, object]:
        """Return the environment's settings with `override` applied, keyed by display name.

        Settings that Ray and this package add for their own use are omitted.
        """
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
        """Return the names of the `parts` that differ."""
        mine, theirs = self.parts(override), other.parts(override)
        return [name for name in {**mine, **theirs} if mine.get(name) != theirs.get(name)]


class Origin(NamedTuple):
    """The environments that a group's host environment was derived from."""

    launcher: Environment
    deployer: Environment

    @property
    def environment(self) -> Environment:
        """The hosts' environment, without their `ray_options`."""
        return self.deployer.over(self.launcher)


def layered(lower: RuntimeEnv, upper: RuntimeEnv) -> dict[str, Any]:
    """Layer one `runtime_env` on top of another.

    As in Ray, environment variables are merged and other fields are replaced. Unlike in Ray,
    `py_modules` is also merged, because the launcher may have used it to ship this package.
    """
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
    """Build a `runtime_env` that sets variables to exactly these values.

    Ray would expand `$HOME` inside a password. To prevent that, each such dollar sign is followed
    by a reference to an unset variable, which Ray then removes.
    """
    escaped = {name: _REFERENCE.sub(_PLAIN_DOLLAR, value) for name, value in variables.items()}
    return {"env_vars": escaped}


def without_values(text: str, variables: Iterable[tuple[str, str]]) -> str:
    """Replace the values of these variables with their names in an error message."""
    names = {
        value.replace(_PLAIN_DOLLAR, "$"): name
        for name, value in variables
        if len(value) >= _MIN_HIDDEN_LENGTH
    }
    values = "|".join(map(re.escape, sorted(names, key=len, reverse=True)))
    return re.sub(values, lambda found: f"${names[found[0]]}", text) if names else text


def has_uploads(runtime_env: RuntimeEnv) -> bool:
    """Return whether a `runtime_env` refers to files that were uploaded to the cluster.

    Ray deletes such files when the last job or detached actor that uses them exits.
    """
    files = [runtime_env.get("working_dir") or "", *(runtime_env.get("py_modules") or ())]
    return any(str(each).startswith(_UPLOADED) for each in files)


def _exclude_each_other(field: str, other: str) -> bool:
    """Return whether Ray rejects a `runtime_env` that has both of these fields."""
    both = {field, other}
    has_image = not both.isdisjoint(_IMAGES)
    return both.issubset(PACKAGES) or (has_image and both.isdisjoint(("env_vars", "config")))
