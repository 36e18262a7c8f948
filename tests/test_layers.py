"""Each layer imports only lower ones, there are no import cycles, and only some layers use Ray.
No test file is imported."""

import ast
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.layers import LAYERS

PACKAGE = "paxos_ray"
ROOT = Path(__file__).resolve().parent.parent
SOURCES = sorted((ROOT / PACKAGE).rglob("*.py"))

RANKS = {layer: rank for rank, layer in enumerate(LAYERS)}
# The commands may import only the public API: the names in these packages, but none of their
# modules. They may also ask `system` about the machine.
PUBLIC = {"paxos_ray", "paxos_ray.chaos", "paxos_ray.simulation", "paxos_ray.system"}
PUBLIC |= {"paxos_ray.system.resources", "paxos_ray.http"}
# The server's probes share their checks as the router shares its lookups.
PUBLIC |= {"paxos_ray.http.waiting"}
# A command's child process runs the same release.
PUBLIC |= {"paxos_ray.own_release"}
# The live page also shows what programs have no use for.
PUBLIC |= {"paxos_ray.island.viewer"}
# The status words different releases as a renewal does.
PUBLIC |= {"paxos_ray.island.releases"}
# The commands word a kept feature level with their own options.
PUBLIC |= {"paxos_ray.island.level_keeping"}
# Only commands change many runs at once, after a question.
PUBLIC |= {"paxos_ray.island.bulk", "paxos_ray.machines.actors.schema.dependency_rows"}
# Only the command compares a release with the current code.
PUBLIC |= {"paxos_ray.durable.checking.release"}
# It reads env files itself, since it imports the application with their variables.
PUBLIC |= {"paxos_ray.durable.deploy.env_files"}
# The liveness probe of the server checks its Ray Client session.
PUBLIC |= {"paxos_ray.island.ray_connection"}
# Only the command reads the logs of a run.
PUBLIC |= {"paxos_ray.island.run_logs"}
# Only commands use the embedded island of another process.
PUBLIC |= {"paxos_ray.remote_clients.stored_folder"}
# Only the command runs a gateway. Commands read addresses as `attach` does.
PUBLIC |= {"paxos_ray.gateway.running", "paxos_ray.gateway.certificate", "paxos_ray.wire.addresses"}
# A command waits only briefly for its gateway.
PUBLIC |= {"paxos_ray.remote_clients.island"}
# Options read paths as the API does.
PUBLIC |= {"paxos_ray.storage.paths"}
# Sizes are written as in alarms, and control characters as in logs.
PUBLIC |= {"paxos_ray.machines.values.reprs"}
# The phases of detached steps are worded as in the status of a run.
PUBLIC |= {"paxos_ray.machines.actors.schema.step_phases"}
# The extras import the public API. Only the router follows a group by its names.
FOR_EXTRAS = {"paxos_ray", "paxos_ray.island.group_room", "paxos_ray.remote_clients.named_groups"}
# Any layer may have a module-level lock, or read a signature.
FOR_ALL = {"paxos_ray.system.fork_safety", "paxos_ray.machines.user_code.annotations"}
PUBLIC |= FOR_ALL
FOR_EXTRAS |= FOR_ALL

# The subpackages of a layer, from the lowest up. One may import those before it.
SUBPACKAGES = {
    "machines": (
        "paging",
        "values",
        "user_code",
        "stored",
        "standard",
        "actors",
        "classes",
        "replica",
    ),
    "coordinator": ("relaying", "membership", "maintenance"),
}
# The modules and subpackages of `durable`, from the lowest up. One may import those before it. The
# public classes lie directly in the package, at several heights, since pickles have their modules.
DURABLE = (
    # the data that callers, hosts and the store share, and what programs see of it
    "unstored",
    *("data", "transient", "hosted", "limits", "activity", "status", "inspection"),
    "tenant_key",
    # the two sides of the protocol
    *("calling", "collections", "code", "source", "states", "workflows", "host"),
    # what programs use
    *("handles", "typed_methods", "creation", "actors", "deploy", "island_actors"),
    # what methods use, and the threads that run them
    *("context", "workflow_contexts", "runtime"),
    # a host's replays in a program
    "checking",
)

# The same for the store of durable actors.
STORE = ("schema", "holdings", "tables", "turns", "permits", "admission", "runs")
STORE += ("methods", "store")
STORE += ("calls",)  # for its callers

# The same for the simulator in `tests`.
SIMULATOR = ("world", "schedules", "workloads", "scenario", "exhaustive", "commands")

# The same for users' code and values.
USER_CODE = (
    # reading code
    *("applications", "user_modules", "annotations", "bytecode", "function_text", "stored_code"),
    *("layouts", "digests", "imports", "field_defaults"),
    # loading and pickling it
    *("old_formats", "loader", "outlines", "reductions", "by_name", "reducer", "by_value"),
    # what uses the pickles
    *("database_rows", "changed_classes", "exceptions", "text_fingerprint", "text_loading"),
    *("pickled_names", "checks"),
)

KNOWS_RAY = {"transport", "citizen", "hosting", "coordinator", "island", "embedding", "chaos"}
KNOWS_RAY |= {"remote_clients", "gateway"}
# Modules that the pure layers must not import. These get the time and random numbers from their
# caller, and never block, so the simulator can run them.
IMPURE = {
    *("ray", "asyncio", "threading", "time", "os", "datetime", "uuid", "secrets", "socket"),
    *("multiprocessing", "concurrent", "subprocess", "select", "signal"),
}
PURE = ("core", "procession", "durable.host")
PURE += tuple(f"durable.calling.{each}" for each in ("pending_calls", "host_calls", "streams"))
# The exceptions: modules whose purpose is to let a caller wait.
MAY_WAIT = {
    "paxos_ray.procession.waiting": {"asyncio"},
    "paxos_ray.procession.wakeup": {"threading"},
    "paxos_ray.procession.throttle": {"asyncio", "threading"},
}


def layer_of(module: str) -> str:
    """The layer of a module: core for `paxos_ray.core.log`, "" for a module directly in the
    package."""
    parts = module.split(".")
    return parts[1] if len(parts) > 1 and parts[1] in RANKS else ""


def imported(source: str, module: str, is_package: bool) -> Iterator[tuple[int, str]]:
    """The line and the absolute dotted name of each import in source code.

    `from paxos_ray import core, launch` yields `paxos_ray.core`, because core is a layer, and
    `paxos_ray`.
    """
    package = module.split(".") if is_package else module.split(".")[:-1]
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            for alias in node.names:
                yield node.lineno, alias.name
        elif isinstance(node, ast.ImportFrom):
            above = package[: len(package) - node.level + 1] if node.level else []
            origin = ".".join([*above, *([node.module] if node.module else [])])
            layers = [alias.name for alias in node.names if alias.name in RANKS]
            if origin == PACKAGE and layers:
                yield from ((node.lineno, f"{PACKAGE}.{layer}") for layer in layers)
            if origin != PACKAGE or len(layers) < len(node.names):
                yield node.lineno, origin
        elif isinstance(node, ast.Call):
            name = getattr(node.func, "attr", getattr(node.func, "id", ""))
            if name in ("import_module", "__import__") and node.args:
                argument = node.args[0]
                if isinstance(argument, ast.Constant) and isinstance(argument.value, str):
                    yield node.lineno, argument.value


def violations(source: str, module: str, is_package: bool = False) -> list[str]:
    """One sentence for each forbidden import in source code."""
    layer = layer_of(module)
    pure = next((each for each in PURE if f"{module}.".startswith(f"{PACKAGE}.{each}.")), None)
    wrong = []
    for line, name in imported(source, module, is_package):
        root = name.split(".")[0]
        where = f"{module}:{line} imports {name}"
        if root == "ray" and layer not in KNOWS_RAY:
            wrong.append(f"{where}: {layer or PACKAGE} does not know Ray")
        elif pure and root in IMPURE - MAY_WAIT.get(module, set()):
            wrong.append(f"{where}: {pure} is pure")
        elif root == "tests":
            wrong.append(f"{where}: the tests are not installed")
        elif root == PACKAGE:
            other = layer_of(name)
            if other == layer:
                continue
            if layer == "cli" and name not in PUBLIC:
                wrong.append(f"{where}: the commands use the public API only")
            elif layer in ("agents", "http") and name not in FOR_EXTRAS:
                wrong.append(f"{where}: an extra uses the public API only")
            elif RANKS[other] > RANKS[layer]:
                wrong.append(f"{where}: up")
    return wrong


@pytest.mark.parametrize("path", SOURCES, ids=lambda path: str(path.relative_to(ROOT)))
def test_imports_point_down(path: Path) -> None:
    module, is_package = module_of(path)
    assert violations(path.read_text(), module, is_package) == []


def test_the_router_may_import_only_public_names() -> None:
    assert violations("from paxos_ray.durable.actors import Actors", "paxos_ray.http.routing")


def module_of(path: Path) -> tuple[str, bool]:
    """The dotted name of a source file, and whether it is the `__init__.py` of a package."""
    parts = path.relative_to(ROOT).with_suffix("").parts
    is_package = parts[-1] == "__init__"
    return ".".join(parts[:-1] if is_package else parts), is_package


def graph(sources: dict[str, tuple[str, bool]]) -> dict[str, set[str]]:
    """For each module, the modules that it imports. Includes imports within functions and imports
    for type checkers only."""
    found: dict[str, set[str]] = {}
    for module, (source, is_package) in sources.items():
        package = module.split(".") if is_package else module.split(".")[:-1]
        found[module] = set()
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Import):
                named = [alias.name for alias in node.names]
            elif isinstance(node, ast.ImportFrom):
                above = package[: len(package) - node.level + 1] if node.level else []
                origin = ".".join([*above, *([node.module] if node.module else [])])
                named = [f"{origin}.{alias.name}" for alias in node.names]
                named = [name if name in sources else origin for name in named]
            else:
                continue
            found[module] |= {name for name in named if name in sources and name != module}
    return found


def find_cycle(imports: dict[str, set[str]]) -> list[str]:
    """An import cycle: each module imports the next one, and the last one the first. [] if there is
    none."""
    done: set[str] = set()

    def follow(module: str, path: list[str]) -> list[str]:
        if module in path:
            return path[path.index(module) :]
        if module not in done:
            for other in sorted(imports[module]):
                if found := follow(other, [*path, module]):
                    return found
            done.add(module)
        return []

    return next(filter(None, (follow(module, []) for module in sorted(imports))), [])


@pytest.fixture(scope="module")
def imports() -> dict[str, set[str]]:
    sources = {}
    for path in SOURCES:
        module, is_package = module_of(path)
        sources[module] = path.read_text(), is_package
    return graph(sources)


@pytest.mark.slow
def test_there_are_no_import_cycles(imports: dict[str, set[str]]) -> None:
    assert find_cycle(imports) == []


@pytest.mark.parametrize("layer", SUBPACKAGES)
def test_subpackages_import_only_lower_ones(layer: str, imports: dict[str, set[str]]) -> None:
    ranks = {
        module: rank
        for rank, package in enumerate(SUBPACKAGES[layer])
        for module in imports
        if module.startswith(f"{PACKAGE}.{layer}.{package}.")
    }
    assert set(ranks.values()) == set(range(len(SUBPACKAGES[layer])))
    assert upward_imports(ranks, imports) == []


@pytest.mark.parametrize(
    ("package", "order"),
    [("durable", DURABLE), ("machines.actors", STORE), ("machines.user_code", USER_CODE)],
)
def test_parts_import_only_lower_ones(
    package: str, order: tuple[str, ...], imports: dict[str, set[str]]
) -> None:
    prefix = f"{PACKAGE}.{package}."
    parts = {
        module: module.removeprefix(prefix).partition(".")[0]
        for module in imports
        if module.startswith(prefix)
    }
    assert set(parts.values()) == set(order), "each part needs its place in the order"
    ranks = {module: order.index(part) for module, part in parts.items()}
    assert upward_imports(ranks, imports) == []


def test_the_simulator_is_layered_and_imports_only_layers_without_io() -> None:
    sources = {}
    for path in (ROOT / "tests" / "simulator").rglob("*.py"):
        module, is_package = module_of(path)
        if not module.startswith("tests.simulator.tests."):
            sources[module] = path.read_text(), is_package
    ranks = {
        module: rank
        for rank, package in enumerate(SIMULATOR)
        for module in sources
        if module.startswith(f"tests.simulator.{package}.")
    }
    assert set(ranks.values()) == set(range(len(SIMULATOR)))
    imports = graph(sources)
    assert upward_imports(ranks, imports) == []
    assert find_cycle(imports) == []
    forbidden = [
        f"{module} imports {name}"
        for module, (source, is_package) in sources.items()
        if not module.startswith("tests.simulator.commands")
        for _, name in imported(source, module, is_package)
        if name.split(".")[0] == "ray"
        or (name.split(".")[0] == PACKAGE and RANKS[layer_of(name)] > RANKS["simulation"])
    ]
    assert forbidden == []


def test_the_operations_of_the_store_are_siblings(imports: dict[str, set[str]]) -> None:
    siblings = {module for module in imports if re.search(r"actors\.methods\.\w+_methods", module)}
    assert len(siblings) > 5
    assert [module for module in siblings if imports[module] & siblings] == []


def test_only_public_modules_lie_directly_in_durable(imports: dict[str, set[str]]) -> None:
    files = (ROOT / PACKAGE / "durable").glob("[a-z]*.py")
    loose = {module_of(path)[0] for path in files}
    # Programs get the classes of these from `context().island` and `Actors.create`.
    unexported = {f"{PACKAGE}.durable.{name}" for name in ("island_actors", "creation")}
    assert loose - imports[PACKAGE] == unexported


def upward_imports(ranks: dict[str, int], imports: dict[str, set[str]]) -> list[str]:
    """One sentence for each import of a module with a higher rank."""
    return [
        f"{module} imports {other}"
        for module, rank in ranks.items()
        for other in sorted(imports[module])
        if ranks.get(other, rank) > rank
    ]


def test_a_planted_upward_import_is_found() -> None:
    imports = {"low": {"high", "unranked"}, "high": {"low"}}
    assert upward_imports({"low": 0, "high": 1}, imports) == ["low imports high"]


def test_a_planted_cycle_is_found() -> None:
    sources = {
        "p": ("", True),
        "p.a": ("from p import b", False),
        "p.b": ("def f():\n    from p.c import x", False),
        "p.c": ("if TYPE_CHECKING:\n    from .a import y", False),
        "p.d": ("import p.a", False),
    }
    assert find_cycle(graph(sources)) == ["p.a", "p.b", "p.c"]
    sources["p.c"] = ("", False)
    assert find_cycle(graph(sources)) == []


def imported_test_files(source: str) -> list[str]:
    """The names of the test files that source code imports, or has a program import."""
    return [
        name
        for statement in re.findall(r"\b(?:from|import) tests\b(?:.*\([^)]*\)|.*)", source)
        for name in re.findall(r"\btest_\w+", statement)
    ]


def test_nothing_imports_a_test_file() -> None:
    """Code that tests share belongs in a support module, whose name says what it holds."""
    paths = [path for folder in ("tests", "benchmarks") for path in (ROOT / folder).rglob("*.py")]
    assert Path(__file__).resolve() in paths
    assert {path: found for path in paths if (found := imported_test_files(path.read_text()))} == {}


@pytest.mark.parametrize(
    "source",
    [
        "from {}.core.test_log import entry",
        "from {}.core import (\n    harness,\n    test_log,\n)",
        "def f():\n    import {}.core.test_log as log",
        "run('from {}.core.test_log import *')",
    ],
)
def test_a_planted_import_of_a_test_file_is_found(source: str) -> None:
    assert imported_test_files(source.format("tests")) == ["test_log"]


def test_every_layer_has_sources() -> None:
    """Otherwise, the other tests could pass because they look in the wrong folder."""
    layers = {path.relative_to(ROOT / PACKAGE).parts[0].removesuffix(".py") for path in SOURCES}
    assert {*RANKS} - {""} <= layers


@pytest.mark.parametrize(
    ("source", "module", "says"),
    [
        ("import ray", "paxos_ray.core.log", "does not know Ray"),
        ("from tests.simulator import seeds", "paxos_ray.chaos.run", "not installed"),
        ("import ray.util.state", "paxos_ray.machines.standard.counter", "does not know Ray"),
        ("from ray import get", "paxos_ray.recording.replay", "does not know Ray"),
        ("import time", "paxos_ray.core.legislator", "pure"),
        ("from asyncio import Future", "paxos_ray.core.legislator", "pure"),
        ("import asyncio", "paxos_ray.procession.queue", "pure"),
        ("import time", "paxos_ray.procession.throttle", "pure"),
        ("import threading", "paxos_ray.durable.host.turns.turns", "pure"),
        ("import threading", "paxos_ray.procession.waiting", "pure"),
        ("from paxos_ray.core.position import Position", "paxos_ray.procession.queue", "up"),
        ("def f():\n    from os import path", "paxos_ray.core.legislator", "pure"),
        ("from paxos_ray.citizen.citizen import Citizen", "paxos_ray.core.log", "up"),
        ("if TYPE_CHECKING:\n    from paxos_ray import machines", "paxos_ray.core.log", "up"),
        ("from paxos_ray import Island", "paxos_ray.island.island", "up"),
        ("from paxos_ray.cli import main", "paxos_ray", "up"),
        ("from ..citizen import citizen", "paxos_ray.core.log", "up"),
        ("from ... import cli", "paxos_ray.core.deep.log", "up"),
        ("from paxos_ray.simulation import run", "paxos_ray.machines.standard.counter", "up"),
        ("from paxos_ray.citizen import citizen", "paxos_ray.recording.replay", "up"),
        ("from paxos_ray.transport.link import RayLink", "paxos_ray.client.client", "up"),
        ("import ray", "paxos_ray.cli.commands.demo", "does not know Ray"),
        ("import ray", "paxos_ray.client.client", "does not know Ray"),
        ("import ray", "paxos_ray.handles.counter", "does not know Ray"),
        ("from paxos_ray.chaos.run import Chaos", "paxos_ray.cli.commands.chaos", "public API"),
        ("from paxos_ray.chaos import Chaos", "paxos_ray.island.island", "up"),
        (
            "from paxos_ray.citizen.citizen import Citizen",
            "paxos_ray.cli.commands.demo",
            "public API",
        ),
        ("from paxos_ray.core.errors import PaxosError", "paxos_ray.cli.app", "public API"),
        (
            "from paxos_ray.simulation.histories.history import Model",
            "paxos_ray.cli.commands.replay",
            "public API",
        ),
        ("import importlib\nimportlib.import_module('ray')", "paxos_ray.core.log", "Ray"),
    ],
)
def test_a_planted_import_is_found(source: str, module: str, says: str) -> None:
    (wrong,) = violations(source, module)
    assert says in wrong


@pytest.mark.parametrize(
    ("source", "module", "is_package"),
    [
        ("from random import Random", "paxos_ray.core.state", False),
        ("from paxos_ray.procession.queue import Queue", "paxos_ray.core.log", False),
        ("from .log import Log", "paxos_ray.core", True),
        ("from . import log", "paxos_ray.core.state", False),
        ("import time, threading", "paxos_ray.citizen.citizen", False),
        ("import threading", "paxos_ray.procession.throttle", False),
        ("import threading", "paxos_ray.durable.runtime.workers", False),
        ("import ray\nfrom paxos_ray.core import Legislator", "paxos_ray.citizen.citizen", False),
        ("from paxos_ray.island.launch import launch", "paxos_ray", True),
        ("from paxos_ray import Island, launch", "paxos_ray.cli.commands.demo", False),
        ("from paxos_ray.simulation import replay", "paxos_ray.cli.commands.replay", False),
        ("import paxos_ray.machines.standard.counter", "paxos_ray.recording.replay", False),
    ],
)
def test_allowed_imports(source: str, module: str, is_package: bool) -> None:
    assert violations(source, module, is_package) == []


@pytest.mark.slow
@pytest.mark.parametrize("layer", LAYERS[: LAYERS.index("transport")])
def test_pure_layers_load_without_ray(layer: str) -> None:
    """Indirect imports count, too, especially the ones in `paxos_ray/__init__.py`."""
    code = f"import sys, paxos_ray.{layer}; sys.exit('ray' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], cwd=ROOT, check=False).returncode == 0


@pytest.mark.parametrize("layer", ["procession", "core"])
def test_layers_that_never_wait_do_not_load_asyncio(layer: str) -> None:
    code = f"import sys, paxos_ray.{layer}; sys.exit('asyncio' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], cwd=ROOT, check=False).returncode == 0


@pytest.mark.slow
def test_a_handle_loads_without_the_code_that_the_actors_run() -> None:
    """The first call of each new worker waits for these imports. Ray adds the actors' classes."""
    code = "from paxos_ray import Island, Counter; import paxos_ray.coordinator.coordinator"
    command = [sys.executable, "-c", f"{code}, sys; print(*sys.modules)"]
    loaded = subprocess.run(command, cwd=ROOT, check=True, capture_output=True, text=True).stdout
    for name in (
        *("citizen", "coordinator.relaying.router", "storage"),
        *("core.legislator", "machines.replica.replica"),
    ):
        assert f"{PACKAGE}.{name}" not in loaded.split()


def test_a_legislator_has_its_validators_before_its_first_election() -> None:
    code = "from paxos_ray.core import Government as G, Legislator; assert G.__pydantic_complete__"
    subprocess.run([sys.executable, "-c", code], cwd=ROOT, check=True)
