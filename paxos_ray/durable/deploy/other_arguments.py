"""Warns a program that deploys one class twice, as if each deployment constructed one actor."""

import logging
from typing import NamedTuple

from paxos_ray.durable.data.deployment_fields import About, Code, is_explicit
from paxos_ray.durable.deploy.plans import DeployRequest

log = logging.getLogger("paxos_ray")

_WARNING = (
    "this process deployed the actors %r again with the same code and different constructor "
    "arguments. They replace the earlier ones for every actor that does not exist yet. To give "
    "each actor its own arguments, use create(key, …)"
)


class _Passed(NamedTuple):
    """A class's code without its values, its arguments, and the group's resulting fingerprint."""

    outline: str
    arguments: int  # a hash of their pickle
    fingerprint: str


_latest: dict[str, _Passed] = {}  # by group ID


def warn_of_other_arguments(name: str, wanted: DeployRequest, code: Code, group: About) -> None:
    """Warn if only the arguments have changed since this process last deployed the group."""
    earlier = _latest.pop(group["id"], None)
    if is_explicit(wanted.args):
        return
    passed = _Passed(code["outlines"][-1], hash(code["arguments"]), group["fingerprint"])
    _latest[group["id"]] = passed
    if earlier is None or earlier.outline != passed.outline:
        return
    # Equal arguments can have different pickles, but then the fingerprint stays the same.
    if earlier.arguments != passed.arguments and earlier.fingerprint != passed.fingerprint:
        log.warning(_WARNING, name)
