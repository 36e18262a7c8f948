"""Runs the same source in an earlier release, and in this one."""

from __future__ import annotations

import pickle
from typing import Any

from tests.released.installed import unpacked
from tests.support.forked_program import run_program


def evaluate(version: str, source: str, expression: str, argument: Any = None) -> Any:
    """The value of an expression in a process of an earlier release, which runs `source` first."""
    program = f"""
import pickle, sys
import paxos_ray
assert paxos_ray.__file__.startswith(sys.path[0])
argument = pickle.load(sys.stdin.buffer)
{source}
pickle.dump({expression}, sys.stdout.buffer)
"""
    ran = run_program(program, input=pickle.dumps(argument), package=unpacked(version))
    assert ran.returncode == 0, ran.stderr.decode()
    return pickle.loads(ran.stdout)


def run_here(source: str) -> dict[str, Any]:
    names: dict[str, Any] = {"__name__": "__main__"}
    exec(compile(source, "<string>", "exec", dont_inherit=True), names)
    return names
