"""Imports take most of the time to a program's first result, so it makes none that it can spare.

Raise a budget only for modules that the program really runs.
"""

import signal
import subprocess
import sys
from typing import NamedTuple

import pytest

# The modules without a file only stand for those of earlier releases.
REPORT = (
    "print(*(name for name, module in sys.modules.copy().items() if '__file__' in dir(module)))"
)

CALL = """
class Order:
    def place(self):
        return 1
island = paxos_ray.embed("shop", storage=sys.argv[1])
assert island.actors("orders", Order)["ann"].place() == 1
"""

RUN = CALL.replace("def place", "@paxos_ray.workflow\n    async def place").replace(
    "return 1", "return await paxos_ray.step(abs, -1)"
)

LIBRARIES = "charset_normalizer dotenv fastapi fsspec numpy pathspec ray rich typer urllib.request"
ON_FIRST_USE = """
agents chaos cli durable.checking hosting http simulation testing island.launch island.recovery
handles.queue handles.value_type handles.large_map machines.replica.kinds citizen.archiver
island.archives.access storage.archives.layout storage.backups.container
machines.classes.deployed_object citizen.object_process procession.throttle
durable.source.loading durable.source.selection durable.runtime.detached.detached_steps
"""


class Program(NamedTuple):
    """`code` imports at most `budget` of the package's modules, and none that it `spares`."""

    code: str
    budget: int
    spares: str = ""


PROGRAMS = {
    "definition": Program("from paxos_ray import workflow, step", 135, "client.client"),
    "call": Program(CALL, 625, "durable.workflows.execution durable.workflows.run"),
    "run": Program(RUN, 680),
}


def run(code: str, *arguments: object) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", f"import sys, paxos_ray\n{code}", *map(str, arguments)]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False, timeout=120)


@pytest.mark.parametrize("program", PROGRAMS.values(), ids=PROGRAMS)
def test_a_program_keeps_its_budget_of_modules(program: Program, tmp_path) -> None:
    imported = set(run(f"{program.code}\n{REPORT}", tmp_path).stdout.split())
    own = {name.removeprefix("paxos_ray.") for name in imported if name.startswith("paxos_ray.")}
    assert not imported.intersection(LIBRARIES.split())
    assert not own.intersection(f"{program.spares} {ON_FIRST_USE}".split())
    assert 0.85 * program.budget < len(own) <= program.budget


def test_objects_need_no_library_that_a_replica_has_not_imported() -> None:
    """Its import could fail on a single citizen, while that applies an entry."""
    code = """
import paxos_ray.machines.replica.replica
before = set(sys.modules)
import paxos_ray.machines.replica.kinds, paxos_ray.machines.classes.missing_class
print(*{name.partition(".")[0] for name in sys.modules.keys() - before})
"""
    assert run(code).stdout.split() == ["paxos_ray"]


BUSY = """
import signal, threading, time
started = threading.Event()

def work():
    sys.modules["__main__"].started.set()
    time.sleep(0.5)
    raise ValueError("the program is stopping")

class Order:
    def plain(self):
        work()

    @paxos_ray.workflow
    async def workflow(self):
        await paxos_ray.step(work)

folder, method, end = sys.argv[1:]
if method == "plain":
    del Order.workflow
    options = {}
else:
    options = {"archive": f"{folder}/archive"}
island = paxos_ray.embed("shop", storage=f"{folder}/island", grace_s=1, **options)
getattr(island.actors("orders", Order)["ann"], method).send()
started.wait()

class Reporter:
    def find_spec(name, *_):
        print(name, flush=True)

sys.meta_path.insert(0, Reporter)
if end == "signal":
    signal.raise_signal(signal.SIGTERM)
    time.sleep(60)
"""


@pytest.mark.slow
@pytest.mark.parametrize("method", ["plain", "workflow"])
@pytest.mark.parametrize(("end", "code"), [("exit", 0), ("signal", -signal.SIGTERM)])
def test_a_busy_program_imports_nothing_while_it_stops(method, end, code, tmp_path) -> None:
    """A signal may interrupt an import, whose lock the shutdown would then wait for."""
    ended = run(BUSY, tmp_path, method, end)
    assert (ended.returncode, ended.stdout.split()) == (code, [])
