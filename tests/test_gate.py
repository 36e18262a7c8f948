"""The steps of the gate together run all slow tests."""

import re
import tomllib

import pytest
from packaging.requirements import Requirement

from tests.support.gate_parts import PARTS, TESTS, part_of, parts_in
from tests.support.quick_suite import QUICK_PATHS

GATE = TESTS.parent / ".ci" / "run"


@pytest.mark.skipif(not GATE.exists(), reason="the source distribution lacks the gate")
def test_the_gate_runs_each_part_in_one_of_its_steps() -> None:
    script = GATE.read_text()
    (steps,) = re.findall(r"^steps=\(([^)]*)\)", script, re.MULTILINE)
    assert sorted(steps.split()) == sorted(re.findall(r"^step_(\w+)\(\)", script, re.MULTILINE))
    assert {*re.findall(r"--part (\w+)", script)} == PARTS.keys()


def test_each_entry_names_tests_that_exist() -> None:
    """After a renaming, the default run could otherwise lose its upgrade or its partition."""
    for entries in PARTS.values():
        for entry in entries:
            file, _, test = entry.partition("::")
            assert (TESTS / file).exists(), entry
            if test:
                assert f"def {test.partition('[')[0]}(" in (TESTS / file).read_text(), entry


@pytest.mark.parametrize(
    ("test", "part"),
    [
        ("cluster/test_node_loss.py::test_the_only_host_is_replaced_through_its_starter", "live"),
        (
            "cluster/test_node_loss.py::test_the_only_host_is_replaced_through_its_starter[1]",
            "live",
        ),
        (
            "cluster/test_node_loss.py::test_the_only_host_is_replaced_through_its_starter_twice",
            "clusters",
        ),
        ("released/test_pipelines.py::test_stored_runs_continue[0.14.0]", "released"),
        ("cluster_files/test_new.py::test_new", "slow"),
    ],
)
def test_the_narrowest_entry_decides_and_its_file_is_collected(test: str, part: str) -> None:
    assert part_of(test) == part
    assert part in parts_in(test.partition("::")[0])


def test_the_quick_suite_lists_existing_paths() -> None:
    assert [path for path in QUICK_PATHS if not path.exists()] == []


@pytest.mark.skipif(not GATE.exists(), reason="the source distribution omits the gate")
def test_the_constraints_pin_every_requirement_of_the_default_steps() -> None:
    constraints = GATE.with_name("constraints.txt").read_text()
    pins = dict(re.findall(r"^(\S+)==(\S+)", constraints, re.MULTILINE))
    project = tomllib.loads((TESTS.parent / "pyproject.toml").read_text())["project"]
    extras = project["optional-dependencies"]
    for line in (*project["dependencies"], *extras["test"], *extras["dev"], *extras["docs"]):
        requirement = Requirement(line)
        if requirement.name != project["name"]:
            assert requirement.name in pins, "run .ci/pin"
            assert pins[requirement.name] in requirement.specifier, "run .ci/pin"
