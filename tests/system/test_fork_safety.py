"""A forked child gets free locks and no half-made changes, and runs its hooks in one order."""

import ast
import re
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.soon import SOON_S

PACKAGE = Path(__file__).parents[2] / "paxos_ray"
LOCK_TYPES = {"Lock", "RLock", "Condition", "Semaphore", "BoundedSemaphore", "Event", "Barrier"}

HEAD = f"""
import faulthandler, os, signal, sys, threading, traceback
from contextlib import contextmanager

def in_child(check):
    if os.fork() == 0:
        faulthandler.register(signal.SIGALRM, chain=True)  # shows where the child hangs
        signal.alarm({round(SOON_S / 2)})
        try:
            check()
        except BaseException:
            traceback.print_exc()
        os._exit(0)
    assert os.wait()[1] == 0

has_paused, may_continue = threading.Event(), threading.Event()
parent = os.getpid()

def pause():
    if os.getpid() == parent:
        has_paused.set()
        may_continue.wait()

@contextmanager
def paused_in(work):
    has_paused.clear()
    may_continue.clear()
    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    has_paused.wait()
    yield
    may_continue.set()
    thread.join()
"""

ALL_MODULES = """
import importlib, pkgutil, paxos_ray
from contextlib import suppress
from paxos_ray.system import fork_safety

modules = []
for found in pkgutil.walk_packages(paxos_ray.__path__, "paxos_ray."):
    if not found.name.endswith("__main__"):
        with suppress(ImportError):  # it needs an extra
            modules.append(importlib.import_module(found.name))
"""


def run(*sources: str) -> str:
    program = HEAD + "".join(map(textwrap.dedent, sources))
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", program]
    done = subprocess.run(command, capture_output=True, text=True, timeout=SOON_S)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


# -- locks ------------------------------------------------------------------------------------


def test_a_child_can_deploy_while_its_parent_is_deploying() -> None:
    run("""
        from paxos_ray import testing

        class Slow:
            def __reduce__(self):
                pause()
                return int, ()

        class Cart:
            price = Slow()
            def total(self):
                return self.price

        def deploy():
            with testing.island() as island:
                assert island.actors("carts", Cart)["ann"].total() == 0

        with paused_in(deploy):
            in_child(deploy)
    """)


@pytest.mark.parametrize("module", ["paxos_ray.handles.map", "ssl"])
def test_a_child_can_load_a_feature_that_another_thread_is_loading(module: str) -> None:
    run(f"""
        import paxos_ray.system.fork_safety

        def pause_in_module(frame, *_):
            if frame.f_globals.get("__name__") == {module!r}:
                pause()

        def load():
            from paxos_ray.lines.tls import server_context
            from paxos_ray.handles.map import Map

        def load_slowly():
            sys.settrace(pause_in_module)
            load()

        with paused_in(load_slowly):
            in_child(load)
    """)


@pytest.mark.slow
def test_a_child_can_take_each_lock_that_another_thread_holds() -> None:
    check = """
        for namespace, name, _ in fork_safety._locks:
            lock = namespace[name]
            count = getattr(lock, "_value", 1)  # a semaphore's permits

            def hold():
                for _ in range(count):
                    lock.acquire()
                pause()
                for _ in range(count):
                    lock.release()

            def take():
                assert namespace[name].acquire(blocking=False), name

            with paused_in(hold):
                in_child(take)
                assert namespace[name] is lock and not lock.acquire(blocking=False)
            print(namespace.get("__name__"), name)
    """
    assert "paxos_ray.transport.registry _lock\n" in run(ALL_MODULES, check)


@pytest.mark.parametrize("kind", ["Lock", "RLock"])
def test_a_thread_can_fork_while_it_holds_a_lock(kind: str) -> None:
    run(f"""
        from paxos_ray.system.fork_safety import module_lock

        lock = module_lock(globals(), "lock", threading.{kind})
        with lock:
            if (pid := os.fork()) == 0:  # a child of `multiprocessing` never leaves this block
                thread = threading.Thread(target=lambda: lock.acquire(False) or os._exit(1))
                thread.start()
                thread.join()
        assert pid == 0 or os.wait()[1] == 0
    """)


@pytest.mark.slow
def test_the_globals_and_classes_of_the_package_hold_no_other_locks() -> None:
    """Finds the locks in singletons, which the source does not show."""
    check = """
        def is_own(cls):
            return cls.__module__.startswith("paxos_ray")

        locks = type(threading.Lock()), type(threading.RLock()), threading.Condition
        holders = threading.Event, threading.Semaphore
        seen = {id(namespace[name]) for namespace, name, _ in fork_safety._locks}
        pending = [(module.__name__, module) for module in modules]
        for path, owner in pending:
            for name, value in getattr(owner, "__dict__", {}).items():
                if id(value) not in seen:
                    seen.add(id(value))
                    if isinstance(value, locks):
                        print(f"{path}.{name}")
                    elif is_own(value if isinstance(value, type) else type(value)):
                        pending.append((f"{path}.{name}", value))
                    elif isinstance(value, holders):
                        pending.append((f"{path}.{name}", value))
    """
    # Rich owns the locks of the commands' consoles, and no child of a command prints to them.
    found = run(ALL_MODULES, check).split()
    assert [path for path in found if not re.search(r"\.cli\..*\.(out|err)\.", path)] == []


# -- temporary changes ------------------------------------------------------------------------


def test_a_child_undoes_only_the_changes_of_other_threads_latest_first() -> None:
    run("""
        from paxos_ray.system.fork_safety import temporary_change

        undone = []

        def change():
            with temporary_change(lambda: undone.append("finished")):
                pass
            with temporary_change(lambda: undone.append("outer")):
                with temporary_change(lambda: undone.append("inner")):
                    pause()

        def check():
            assert undone == ["finished", "inner", "outer"], undone

        with paused_in(change), temporary_change(lambda: undone.append("own")):
            in_child(lambda: (check(), in_child(check)))
            assert undone == ["finished"]
    """)


def test_a_child_pickles_modules_by_name_although_its_parent_is_deploying(tmp_path: Path) -> None:
    (tmp_path / "prices.py").touch()
    run(f"""
        sys.path.append({str(tmp_path)!r})
        import cloudpickle, prices
        from paxos_ray.machines.user_code.by_value import pack_class

        class Slow:
            def __reduce__(self):
                pause()
                return int, ()

        class Cart:
            price = Slow()

        def check():
            assert not cloudpickle.list_registry_pickle_by_value()

        with paused_in(lambda: pack_class(Cart)):
            assert "prices" in cloudpickle.list_registry_pickle_by_value()
            in_child(check)
    """)


def test_a_child_has_the_defaults_of_apsw_although_its_parent_is_opening_a_file() -> None:
    run("""
        import apsw
        from paxos_ray.storage import database

        apsw.set_default_vfs("unix-none")
        apsw.connection_hooks = [print]
        connect = apsw.Connection
        apsw.Connection = lambda *arguments: pause() or connect(*arguments)

        def check():
            assert (apsw.vfs_names()[0], apsw.connection_hooks) == ("unix-none", [print])

        with paused_in(database.connect):
            assert (apsw.vfs_names()[0], apsw.connection_hooks) == ("unix", [])
            in_child(check)
    """)


# -- hooks ------------------------------------------------------------------------------------


def test_the_order_of_hooks_does_not_depend_on_their_registration() -> None:
    output = run("""
        import random
        from functools import partial
        from paxos_ray.system.fork_safety import ForkStep, on_fork

        calls = {"before": [], "in_parent": [], "in_child": []}
        for step in random.Random(1).sample(list(ForkStep), len(ForkStep)):
            on_fork(step, **{when: partial(calls[when].append, step.name) for when in calls})
        in_child(lambda: print(*calls["in_child"], flush=True))
        print(*calls["in_parent"])
        print(*reversed(calls["before"]))
    """)
    order = (
        "LOCKS TEMPORARY_CHANGES SIGNAL_HANDLERS OUTPUT COMMAND_SOCKETS THREADS RAY_CONNECTION "
        "EMBEDDED_ISLANDS CLIENTS OTHER_SOCKETS SIGNAL_MASK"
    )
    assert output.splitlines() == [order] * 3


def test_a_failed_hook_is_reported_and_later_steps_still_run() -> None:
    output = run("""
        from paxos_ray.system.fork_safety import ForkStep, on_fork

        sys.unraisablehook = lambda failure: print(failure.exc_type.__name__, flush=True)
        on_fork(ForkStep.OUTPUT, in_child=lambda: 1 / 0)
        on_fork(ForkStep.CLIENTS, in_child=lambda: print("clients", flush=True))
        in_child(bool)
    """)
    assert output.split() == ["ZeroDivisionError", "clients"]


def test_a_hook_can_wait_for_a_thread_that_logs() -> None:
    """The `logging` module holds its lock across a fork, and the clients' loop may need it."""
    run("""
        from paxos_ray.system.fork_safety import ForkStep, on_fork
        import logging

        def wait_for_thread():
            thread = threading.Thread(target=logging.getLogger, args=["shop"], daemon=True)
            thread.start()
            thread.join()

        on_fork(ForkStep.THREADS, before=wait_for_thread, in_child=bool)
        in_child(bool)
    """)


def test_a_child_exports_spans_and_unwinds_runs_in_its_own_threads() -> None:
    run("""
        from types import SimpleNamespace
        from paxos_ray.durable.runtime.activations import _to_unwind
        from paxos_ray.durable.runtime.observability.spans import export_soon

        def use_threads():
            is_done = threading.Semaphore(0)
            export_soon([lambda _: is_done.release()])
            _to_unwind().put(SimpleNamespace(unwind=is_done.release))
            is_done.acquire()
            is_done.acquire()

        use_threads()
        in_child(use_threads)
    """)


# -- the source -------------------------------------------------------------------------------


def run_at_import(node: ast.AST) -> Iterator[ast.AST]:
    """Yield the nodes outside function bodies, and in functions that assign to globals."""
    yield node
    children = list(ast.iter_child_nodes(node))
    is_function = isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda)
    if is_function and not any(isinstance(child, ast.Global) for child in children):
        children = [node.args]
    for child in children:
        yield from run_at_import(child)


def violations(source: str) -> list[str]:
    """Return one sentence for each fork hook or global lock that bypasses `fork_safety`."""
    tree = ast.parse(source)
    constructors = {f"threading.{name}" for name in LOCK_TYPES}
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom) and node.module == "threading":
            constructors |= {
                each.asname or each.name for each in node.names if each.name in LOCK_TYPES
            }
    found = ["use on_fork"] if "register_at_fork" in source else []
    for node in run_at_import(tree):
        match node:
            case ast.Call(func=function) if ast.unparse(function) in constructors:
                found.append(f"line {node.lineno}: use module_lock")
            case ast.Assign([target], call) | ast.AnnAssign(target=target, value=call):
                text = ast.unparse(call) if call else ""
                expected = f"module_lock(globals(), {ast.unparse(target)!r}, "
                if "module_lock(" in text and expected not in text:
                    found.append(f"line {node.lineno}: pass the variable's name to module_lock")
    return found


def test_only_one_module_registers_hooks_and_creates_global_locks() -> None:
    found = {
        str(path.relative_to(PACKAGE)): sentences
        for path in PACKAGE.rglob("*.py")
        if (sentences := violations(path.read_text()))
    }
    assert found == {"system/fork_safety.py": ["use on_fork"]}


@pytest.mark.parametrize(
    "source",
    [
        "os.register_at_fork(after_in_child=reset)",
        "from os import register_at_fork as on_fork",
        "_lock = threading.Lock()",
        "_lock: Final = threading.RLock()",
        "from threading import Condition as Changed\n_changed = Changed()",
        "class Cache:\n    lock = threading.Lock()",
        "_cache = Cache(threading.Semaphore(2))",
        "def get(lock=threading.Lock()): ...",
        "def start():\n    global _lock\n    _lock = threading.Lock()",
        "_lock = module_lock(globals(), '_other', threading.Lock)",
    ],
)
def test_a_planted_violation_is_found(source: str) -> None:
    assert len(violations(source)) == 1
