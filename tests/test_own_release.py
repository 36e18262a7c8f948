"""A process keeps its release of the package when another one is installed in its place."""

import os
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

import paxos_ray
from tests.cli.processes import LOCK_PROGRAM
from tests.released.installed import Program
from tests.support.soon import until

PACKAGE = Path(paxos_ray.__file__).parent
OTHER_RELEASE = "raise SystemExit('a file of the other release was loaded')\n"

pytestmark = pytest.mark.slow


@pytest.fixture
def site(tmp_path: Path) -> Path:
    """A directory with a copy of the package."""
    shutil.copytree(PACKAGE, tmp_path / "site" / "paxos_ray")
    return tmp_path / "site"


def install_other_release(site: Path) -> None:
    """As pip does it, which first moves the old files aside. Deleting them in place would fail
    whenever a running process caches bytecode in a folder that was just emptied.

    The other release is missing one module and has a new one, and none of its modules can be
    loaded."""
    (site / "paxos_ray").rename(site.with_name("replaced"))
    for source in [*PACKAGE.rglob("*.py"), PACKAGE / "new.py"]:
        if source.name != "typed_methods.py":
            file = site / source.relative_to(PACKAGE.parent)
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(OTHER_RELEASE)


def run_through_upgrade(site: Path, before: str, after: str) -> str:
    """The output of a program that runs `after` when the other release has been installed."""
    code = f"{before}\nprint(flush=True)\ninput()\n{after}"
    with subprocess.Popen(
        [sys.executable, "-c", code], cwd=site, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as process:
        process.stdout.readline()
        install_other_release(site)
        output, _ = process.communicate(b"\n", timeout=120)
    assert process.returncode == 0
    return output.decode().strip()


def test_a_program_first_uses_names_after_an_upgrade(site: Path) -> None:
    after = """
from importlib.util import find_spec
print(paxos_ray.__version__, paxos_ray.typed_method.__name__, find_spec("paxos_ray.nowhere"))
try:
    import paxos_ray.new
except ModuleNotFoundError as error:
    print(error)
"""
    names, refusal = run_through_upgrade(site, "import paxos_ray", after).splitlines()
    assert names == f"{paxos_ray.__version__} typed_method None"
    assert "paxos_ray.new" in refusal and "installed after this process started" in refusal


EMBEDDED = """
import paxos_ray
class Order:
    def count(self):
        return 1
island = paxos_ray.embed("shop", storage="data")
island.actors("orders", Order)["ann"].count()
"""

FIRST_USES = """
class Job:
    @paxos_ray.workflow
    async def work(self):
        return await paxos_ray.step(abs, -2)
island.set("numbers").add(island.actors("jobs", Job)["ann"].work())
island.backup("shop.backup")
print(island.set("numbers").contains(2))
"""


def test_an_embedded_island_first_uses_features_after_an_upgrade(site: Path) -> None:
    assert run_through_upgrade(site, EMBEDDED, FIRST_USES) == "True"


def test_a_command_that_has_waited_for_a_lock_runs(site: Path) -> None:
    before, _, after = LOCK_PROGRAM.strip().rpartition("\n")
    arguments = "sys.argv[1:] = '600', 'echo held'"
    assert run_through_upgrade(site, f"{before}\n{arguments}", after) == "held"


def test_the_live_page_keeps_its_files(site: Path) -> None:
    before = """
from importlib.resources import files
from paxos_ray.cli.ui.server import _files_below
served = dict(_files_below(files("paxos_ray.cli.ui") / "static", ""))
"""
    assert run_through_upgrade(site, before, "print(len(served['/live/frame.css']))") == str(
        (PACKAGE / "cli/ui/static/live/frame.css").stat().st_size
    )


START_WATCHER = "system.start_watcher(range(0)); print('started')"


def test_the_watcher_of_a_step_has_its_release(site: Path) -> None:
    assert run_through_upgrade(site, "from paxos_ray import system", START_WATCHER) == "started"


def test_the_package_can_be_imported_from_a_zip_file(tmp_path: Path) -> None:
    with zipfile.ZipFile(tmp_path / "package.zip", "w") as packed:
        for source in PACKAGE.rglob("*.py"):
            packed.write(source, source.relative_to(PACKAGE.parent))
    code = f"""
import subprocess
from paxos_ray import system
from paxos_ray.own_release import python_command
with python_command("import paxos_ray.retry as retry; print(retry.__file__)") as (command, files):
    subprocess.run(command, pass_fds=files, check=True)
{START_WATCHER}
"""
    environment = {**os.environ, "PYTHONPATH": str(tmp_path / "package.zip")}
    output = subprocess.check_output([sys.executable, "-c", code], cwd=tmp_path, env=environment)
    assert b"package.zip" in output


ISLAND = """
import time
from importlib import import_module


def first_use():
    return import_module("paxos_ray").typed_method.__name__


def wait_for_upgrade():
    counter = paxos_ray.context().island.counter
    counter("waiting").increment()
    while not counter("upgraded").value():
        time.sleep(0.1)
    return first_use()


class Job:
    @paxos_ray.workflow
    async def detached(self):
        return await paxos_ray.step.options(detached=True)(wait_for_upgrade)

    @paxos_ray.workflow
    async def in_host(self):
        return await paxos_ray.step(first_use)


@paxos_ray.replicated
class Large:
    def __init__(self):
        self.content = bytes(2 << 20)

    def touch(self):
        self.content = bytes(len(self.content) + 1)

    @paxos_ray.query
    def program(self):
        return sys.argv[0]
"""


@pytest.mark.ray
def test_an_island_continues_with_its_release(site: Path) -> None:
    program = Program(site, "local")
    try:
        program.ask(f"exec({ISLAND!r})")
        program.ask("str(island := paxos_ray.launch('shop', 1, progress=False))")
        program.ask("str(jobs := island.actors('jobs', Job, hosts=1))")
        program.ask("str(run := jobs['a'].detached.start())")
        until(lambda: program.ask("island.counter('waiting').value()"))

        install_other_release(site)
        program.ask("island.counter('upgraded').increment()")
        assert program.ask("run.result(60)") == "typed_method"
        assert program.ask("jobs['b'].in_host.start().result(60)") == "typed_method"
        program.ask("str(large := island.deploy('large', Large))")
        program.ask("large.touch()")
        until(lambda: program.ask("large.program()") == "-c")  # the object has its own process
    finally:
        program.end()
