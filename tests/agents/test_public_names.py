"""The capability uses only the public names of this package and of the library."""

import ast
from pathlib import Path

import pytest
from pydantic_ai.durable_exec import BaseDurabilityCapability, DurableOperationBackend
from pydantic_ai.models.wrapper import WrapperModel

import paxos_ray.agents

INHERITED = {
    *dir(BaseDurabilityCapability),
    *BaseDurabilityCapability.__init__.__code__.co_names,
    *dir(DurableOperationBackend),
    *dir(WrapperModel),
}

MODULE_LOCKS = {"paxos_ray.system.fork_safety.module_lock", "_building", "_lock"}
"""All module-level locks come from `module_lock`, which takes the names of their variables."""


def is_private(path):
    first, *rest = parts = path.split(".")
    if first == "paxos_ray" and rest and rest[0] not in (*paxos_ray.__all__, "agents"):
        return True
    return any(part.startswith("_") and not part.endswith("__") for part in parts)


def foreign_names(source):
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Import(names):
                yield from (each.name for each in names)
            case ast.ImportFrom(module, names):
                yield from (f"{module}.{each.name}" for each in names)
            case ast.Attribute(ast.Name("paxos_ray"), name):
                yield f"paxos_ray.{name}"
            case (
                ast.Attribute(ast.Name("self"), name)
                | ast.FunctionDef(name)
                | ast.AsyncFunctionDef(name)
                | ast.Name(name)
            ):
                yield from {name} & INHERITED
            case ast.Attribute(_, name) | ast.keyword(str(name)) | ast.Constant(str(name)):
                if name.isidentifier():
                    yield name


def test_no_private_name_is_used():
    paths = list(Path(paxos_ray.agents.__file__).parent.glob("*.py"))
    names = {name for path in paths for name in foreign_names(path.read_text())}
    assert {"paxos_ray.step", "pydantic_ai.Agent"} <= names
    assert set(filter(is_private, names)) == MODULE_LOCKS


@pytest.mark.parametrize(
    "source",
    [
        "from pydantic_ai import _utils",
        "import pydantic_ai.durable_exec._base",
        "from paxos_ray.durable.workflows.api import step",
        "paxos_ray.durable",
        "ctx._tool_call",
        "getattr(ctx, '_tool_call')",
        "self._extra_models",
        "async def _patched(self): pass",
        "Spec(_records_unit_failures=True)",
    ],
)
def test_a_planted_private_name_is_found(source):
    assert any(map(is_private, foreign_names(source)))
