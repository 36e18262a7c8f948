"""The documentation site: the reference has each public name once, and the programs run.

`.ci/run` also checks that the site can be built without warnings.
"""

import importlib.util
import re
import uuid
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

import paxos_ray
from tests.shown import programs
from tests.support.extras import require

pytestmark = pytest.mark.slow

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
    require("griffe", extra="docs")
    import griffe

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
    assert "Events are published under the key" in package["Map"].docstring.value


def test_every_method_that_is_called_through_the_log_has_a_docstring(package: Any) -> None:
    for name in ("Counter", "Map", "Lock", "Semaphore", "Election", "Barrier", "Queue", "Sequence"):
        for member in package[name].all_members.values():
            if not member.name.startswith("_") and member.is_function:
                assert member.docstring is not None, f"{name}.{member.name}"


def test_a_member_missing_from_the_reference_is_found() -> None:
    """The build of the site makes this check for all entries."""
    entries = {"paxos_ray.ActorContext": "^_", "paxos_ray.StepContext": "^_|^emit$"}
    anchors = {"paxos_ray.ActorContext.key", "paxos_ray.StepContext.checkpoint"}
    found = load("members").missing(entries, anchors)
    members = {name.removeprefix("paxos_ray.StepContext.") for name in found}
    assert "drain_deadline" in members
    assert not members & {"key", "checkpoint", "emit"}


@pytest.mark.parametrize(
    ("source", "markdown", "shown"),
    [
        ("docs/index.md", "[`a`](../cluster.yaml)", "[`a`](repository/cluster.yaml.md)"),
        ("docs/index.md", "[a](../examples#all)", "[a](repository/examples/files.md#all)"),
        ("README.md", "[a](docs/protocol.md#words)", "[a](../protocol.md#words)"),
        ("README.md", "[a](https://ray.io) [b](#b) `c[0](docs)`\n```\nc[0](docs)\n```", None),
    ],
)
def test_links_lead_to_pages_of_the_site(source: str, markdown: str, shown: str | None) -> None:
    assert load("links").with_site_links(markdown, ROOT / source, []) == (shown or markdown)


def test_the_site_has_the_guarantees_and_all_examples() -> None:
    pages = load("links").added_pages()
    assert "## Guarantees and limits" in pages["repository/README.md"]
    for path in (ROOT / "examples").rglob("*.py"):
        assert path.read_text() in pages[f"repository/{path.relative_to(ROOT)}.md"]


def test_the_program_that_checks_a_history_runs(cluster: str) -> None:
    (program,) = programs("docs/how-it-is-tested.md")
    name = f"site-{uuid.uuid4().hex[:8]}"
    island = paxos_ray.launch(name)
    try:
        found: dict[str, Any] = {}
        exec(program.replace('"shop"', repr(name)), found)
        assert found["sold"].value() == 2
        assert len(found["recorder"].operations()) == 1
    finally:
        island.shutdown()
