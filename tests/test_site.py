"""The documentation site: the reference has each public name once, and the programs run.

`.ci/run` also checks that the site can be built without warnings.
"""

from __future__ import annotations

import importlib.util
import re
import uuid
from collections import Counter
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import paxos_ray

ROOT = Path(__file__).resolve().parent.parent
SITE = ROOT / "docs" / "site"
REFERENCE = "\n".join(page.read_text() for page in sorted((ROOT / "docs" / "api").glob("*.md")))


def load(name: str) -> Any:
    """Import a module from `docs/site`, which is not a package."""
    spec = importlib.util.spec_from_file_location(name, SITE / f"{name}.py")
    assert spec is not None and spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


@pytest.fixture(scope="module")
def package() -> Any:
    """The package as griffe loads it for the reference."""
    griffe = pytest.importorskip("griffe", reason="the extra `docs` is not installed")
    extensions = griffe.load_extensions(load("handles").Handles)
    return griffe.load(
        "paxos_ray", search_paths=[ROOT], extensions=extensions, allow_inspection=False
    )


def test_the_reference_has_each_public_name_once() -> None:
    shown = Counter(re.findall(r"^::: paxos_ray\.(\w+)$", REFERENCE, re.MULTILINE))
    assert shown == Counter(paxos_ray.__all__)


def test_a_method_of_a_handle_is_shown_as_a_method(package: Any) -> None:
    put = package["Map.put"]
    assert [parameter.name for parameter in put.parameters] == [
        "key",
        "value",
        "ttl_ms",
        "ephemeral",
    ]
    assert str(put.returns) == "int"
    assert put.docstring.value
    assert str(package["Counter.value"].returns) == "int"
    assert package["Counter.name"].is_attribute
    assert "It publishes these events" in package["Map"].docstring.value


def test_every_method_that_is_called_through_the_log_has_a_docstring(package: Any) -> None:
    for name in ("Counter", "Map", "Lock", "Semaphore", "Election", "Barrier", "Queue", "Sequence"):
        for member in package[name].all_members.values():
            if not member.name.startswith("_") and member.is_function:
                assert member.docstring is not None, f"{name}.{member.name}"


@pytest.mark.parametrize(
    ("markdown", "shown", "warnings"),
    [
        ("see [`cluster.yaml`](../cluster.yaml)", "see `cluster.yaml`", 0),
        ("see [examples](../examples#all)", "see examples", 0),
        ("see [gone](../nothing.py)", "see gone", 1),
        ("see [the protocol](protocol.md#words)", "see [the protocol](protocol.md#words)", 0),
        ("see [Ray](https://ray.io) [above](#a)", "see [Ray](https://ray.io) [above](#a)", 0),
    ],
)
def test_a_link_out_of_the_documentation_becomes_text(
    markdown: str, shown: str, warnings: int, caplog: pytest.LogCaptureFixture
) -> None:
    page = SimpleNamespace(file=SimpleNamespace(src_uri="operations.md"))
    config = {"docs_dir": str(ROOT / "docs")}
    assert load("links").on_page_markdown(markdown, page=page, config=config, files=()) == shown
    assert sum(record.name == "mkdocs.hooks.links" for record in caplog.records) == warnings


def programs(page: str) -> list[str]:
    text = (ROOT / "docs" / page).read_text()
    return re.findall(r"^```python\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)


@pytest.mark.slow
def test_the_program_that_checks_a_history_runs(cluster: str) -> None:
    (program,) = programs("how-it-is-tested.md")
    name = f"site-{uuid.uuid4().hex[:8]}"
    island = paxos_ray.launch(name)
    try:
        found: dict[str, Any] = {}
        exec(program.replace('"shop"', repr(name)), found)
        assert found["sold"].value() == 2
        assert len(found["recorder"].operations()) == 1
    finally:
        island.shutdown()
