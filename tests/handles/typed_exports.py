"""Type checkers reject misspelled lazy exports. An unused `ignore` fails the check."""

import paxos_ray
from paxos_ray import core, handles


def misspelled() -> None:
    paxos_ray.lanuch("shop")  # type: ignore[attr-defined]
    core.Legislater()  # type: ignore[attr-defined]
    handles.Mapp()  # type: ignore[attr-defined]
