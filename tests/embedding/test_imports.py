"""Imports take most of the time to a program's first result, so it makes none that it can spare."""

import subprocess
import sys

PROGRAM = """
import sys, paxos_ray
class Order:
    @paxos_ray.workflow
    async def place(self):
        return await paxos_ray.step(abs, -1)
island = paxos_ray.embed("shop", storage=sys.argv[1])
assert island.actors("orders", Order)["ann"].place() == 1
print(*sys.modules.copy())
"""

LIBRARIES = "charset_normalizer dotenv fastapi fsspec numpy pathspec ray rich typer"
PACKAGES = "agents chaos cli durable.checking hosting http simulation testing"
MODULES = "handles.queue handles.value_type island.launch island.recovery"


def test_the_first_result_needs_none_of_these_modules(tmp_path):
    ended = subprocess.run(
        [sys.executable, "-c", PROGRAM, tmp_path], capture_output=True, text=True, check=True
    )
    imported = set(ended.stdout.split())
    own = [f"paxos_ray.{name}" for name in f"{PACKAGES} {MODULES}".split()]
    assert "paxos_ray.durable.host" in imported
    assert not imported.intersection([*LIBRARIES.split(), *own])
