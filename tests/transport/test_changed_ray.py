"""When a release of Ray moves a private name, only the feature that needs it is lost."""

import ast
import asyncio
import builtins
import inspect
import re
import sys
from types import SimpleNamespace

import pytest
import ray

import paxos_ray
from paxos_ray.durable.code import code_reader, ray_handles
from paxos_ray.durable.code.ray_ids import RayIds
from paxos_ray.transport import environments, ray_internals
from paxos_ray.wire.ray_versions import TESTED_RAY
from tests.shown import ROOT

TESTED = f"tested with Ray {TESTED_RAY}"
PUBLIC = re.compile(
    r"ray(\.(actor|exceptions|runtime_env|util\.(metrics|placement_group|queue|scheduling_strategies))"
    r"\.[A-Z]\w+|\.util\.placement_group_table)?"
)
ID = "0123456789abcdef" * 2


class Handle:
    def __repr__(self):
        return f"Actor(Citizen, {ID})"


def public_import(name, globals, locals, names, level):
    if name == "ray" and not names:
        return SimpleNamespace(shutdown=print)
    if name.startswith("ray") and not all(PUBLIC.fullmatch(f"{name}.{each}") for each in names):
        raise ImportError(f"no module named {name}")
    return __import__(name, globals, locals, names, level)


@pytest.fixture
def internals():
    """The members of a copy of `ray_internals`, whose Ray has none of the private names."""
    scope = {"__builtins__": vars(builtins) | {"__import__": public_import}}
    exec(inspect.getsource(ray_internals), scope)
    return scope


def call(function, arguments):
    result = function(*arguments)
    return asyncio.run(result) if inspect.iscoroutine(result) else result


@pytest.mark.parametrize(
    ("name", "arguments", "result"),
    [
        ("wrap_shutdown", [id], None),
        ("share_cloudpickle", [], None),
        ("has_ray_client", [], False),
        ("has_default_ray_client", [], True),
        ("ray_client_id", [], None),
        ("session_name", [], ""),
        ("actor_id", [Handle()], ID),
        ("actor_id", [SimpleNamespace(actor=Handle())], ID),
        ("is_known_actor", [Handle()], True),
        ("is_detached_actor", [Handle()], True),
        ("function_runner", [Handle()], None),
        ("current_actor", [], None),
        ("is_ray_worker", [], False),
        ("process_title", [], ""),
        ("own_address", [], None),
        ("draining_nodes", [], {}),
        ("accelerator_names", [], {"GPU", "TPU"}),
        ("free_resources", [], {}),
        ("actor_record", [Handle()], ray_internals.ActorRecord({}, "", None)),
        ("resource_usage", [], ({}, [])),
        ("waiting_demands", [], []),
    ],
)
def test_a_fallback_warns_once(internals, caplog, name, arguments, result):
    assert [call(internals[name], arguments) for _ in range(2)] == [result, result]
    (warning,) = caplog.messages
    assert TESTED in warning


@pytest.mark.parametrize(
    ("name", "arguments"),
    [
        ("actor_id", [SimpleNamespace()]),
        ("reserved_by_actors", ["node", "CPU"]),
        ("upload_files", [{}]),
        ("pin_package", ["uri", b"", 1]),
        ("read_package", ["uri"]),
        ("run_setup_hook", ["hook"]),
        ("wrap_submissions", [id]),
        ("rename_loaded_modules", [str]),
        ("add_reducer", [id]),
        ("log_directory", []),
    ],
)
def test_an_error_names_the_tested_versions(internals, name, arguments):
    with pytest.raises(paxos_ray.UnsupportedRay, match=TESTED):
        call(internals[name], arguments)


@pytest.mark.parametrize("fields", [{"py_modules": "lib"}, {"py_modules": [1]}, {"working_dir": 1}])
def test_a_wrong_runtime_env_is_not_blamed_on_ray(monkeypatch, fields):
    monkeypatch.setattr(environments, "call_ray", lambda function, *args: function(*args))
    with pytest.raises(paxos_ray.InvalidArgument, match="must be a"):
        environments.RayEnvironments.portable(None, fields)


def test_an_address_in_another_format_is_left_out(monkeypatch):
    monkeypatch.setattr(ray, "put", lambda _: SimpleNamespace(owner_address=lambda: b"\xff"))
    assert ray_internals.own_address() is None


def test_constants_and_private_arguments_have_fallbacks(internals):
    assert internals["SETUP_HOOK_VARIABLE"] == ray_internals.SETUP_HOOK_VARIABLE
    internals["NodeAffinitySchedulingStrategy"] = lambda node, soft: None
    assert internals["spilling_affinity"](ray.NodeID.from_random().hex()).soft


def test_only_code_with_a_part_of_ray_is_rejected(monkeypatch):
    task = ray.remote(lambda: None)
    del task._uuid, task._function
    monkeypatch.setattr(ray_handles, "HANDLE_LOADER", ("ray._moved", "load"))
    monkeypatch.delattr(sys.modules["ray.cloudpickle.cloudpickle"], "_DYNAMIC_CLASS_TRACKER_LOCK")
    RayIds(b"code").assign({Handle: "id"}, [])
    for use in (
        lambda: RayIds(b"code").assign({}, [task]),
        lambda: code_reader.remote_function(task.remote),
        lambda: code_reader._id_of_actor(Handle()),
        lambda: ray_handles._known_handle((), None),
    ):
        with pytest.raises(paxos_ray.UnsupportedRay, match=TESTED):
            use()


def test_no_module_imports_a_private_name_at_its_top():
    pattern = re.compile(r"^(?:from|import) ray\b(?:[^(\n]*\([^)]*\)|.*)", re.MULTILINE)
    for path in (ROOT / "paxos_ray").rglob("*.py"):
        for node in ast.parse("\n".join(pattern.findall(path.read_text()))).body:
            prefix = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
            assert all(PUBLIC.fullmatch(prefix + each.name) for each in node.names), path


def test_the_errors_name_the_versions_of_the_manual():
    page = (ROOT / "docs" / "versions.md").read_text()
    assert f"tested with Ray {TESTED_RAY}" in page
