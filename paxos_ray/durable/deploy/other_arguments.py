"""Stops a program that deploys one class twice, as if each deployment constructed one actor."""

from typing import NamedTuple, Self
from weakref import ref

from paxos_ray.durable.code.code_reader import digest_of
from paxos_ray.durable.data.deployment_fields import Code, is_explicit
from paxos_ray.durable.deploy.plans import DeployRequest
from paxos_ray.machines.errors import AlreadyDeployed
from paxos_ray.system import is_interactive
from paxos_ray.system.logs import log


class PassedArguments(NamedTuple):
    """A class, the digests of its code with and without values, and that of its arguments."""

    cls: ref[type]
    fingerprint: str
    outline: str
    digest: str | None
    """None if the group does not create actors automatically."""

    @classmethod
    def of(cls, wanted: DeployRequest, code: Code) -> Self:
        """Describe a request whose class has this `code`."""
        arguments = tuple(wanted.args), sorted(wanted.kwargs.items())
        digest = None if is_explicit(wanted.args) else digest_of(arguments, deep_classes=False)
        return cls(ref(wanted.cls), code["fingerprint"], code["outlines"][-1], digest)

    def remember(self, group_id: str) -> None:
        """Record that this process has deployed the group with these arguments."""
        _latest[group_id] = self

    def check(self, name: str, group_id: str, is_embedded: bool) -> None:
        """Raise `AlreadyDeployed` if only the arguments differ from this process's last ones.

        In a notebook or on an embedded island, that may be an edit, so it only logs a warning.
        """
        earlier = _latest.get(group_id, self)
        is_same = earlier.fingerprint == self.fingerprint or earlier.digest == self.digest
        if is_same or None in (earlier.digest, self.digest):
            return
        # The outline also covers the code in the arguments.
        if earlier.cls() is not self.cls() and earlier.outline != self.outline:
            return
        message = (
            f"this process has already deployed the actors {name!r} with the same code and other "
            "constructor arguments. A group has one set of arguments, for all actors that do not "
            "exist yet. To give each actor its own, use create(key, …)"
        )
        if not is_embedded and not is_interactive():
            raise AlreadyDeployed(f"{message}. To replace them, pass downgrade=True")
        log.warning("%s", message)


_latest: dict[str, PassedArguments] = {}  # by group ID
