"""The Legislator guide's code runs as shown, and survives crashes and a faulty network."""

import re
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

import paxos_ray.core
from tests.core.guide_island import APPLICATION, NODE, TRANSPORT, GuideIsland
from tests.shown import ROOT, not_printed

WITHOUT_RAY = "import sys; sys.modules['ray'] = None\n"  # importing Ray then raises
SEEDS = (5, 6)


def run_without_ray(program: str, folder: Path) -> str:
    command = [sys.executable, "-W", "error", "-c", WITHOUT_RAY + program]
    return subprocess.check_output(command, cwd=folder, text=True, timeout=600)


def test_the_guide_prints_what_its_comments_say(tmp_path: Path) -> None:
    printed = run_without_ray(APPLICATION + NODE + TRANSPORT, tmp_path)
    assert printed
    assert not_printed(TRANSPORT, printed) == []


def test_three_legislators_survive_their_leader_and_replay(tmp_path: Path) -> None:
    printed = run_without_ray((ROOT / "examples" / "three_legislators.py").read_text(), tmp_path)
    assert re.search(r"^a committed Argo .*\nthe leader is gone\nb committed Beagle", printed, re.M)
    assert "b has ['Argo', 'Beagle']\nc has ['Argo', 'Beagle']\n" in printed
    assert re.findall(r"calls to (\w): identical", printed) == ["a", "b", "c"]


def test_the_node_survives_crashes_and_lost_messages(
    tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    events: Counter[str] = Counter()
    for seed in SEEDS:
        island = GuideIsland(seed, tmp_path_factory.mktemp("island"), monkeypatch)
        island.run()
        events += island.events
    assert set(events) >= {"crash while saving", "power cut", "restart", "lost state", "retry"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "mistake", "failure"),
    [
        ("promised=legislator.promised", "promised=legislator.government.ballot", "promise was"),
        ("register=legislator.register", "register=None", "accepted entries were"),
        ("self.settle(now)  # even an empty", "# even an empty", "forgotten"),
        ("kept.starts + 1", "kept.starts", "pulse ID was reused"),
    ],
)
def test_a_node_that_breaks_a_rule_is_caught(
    rule: str,
    mistake: str,
    failure: str,
    tmp_path_factory: pytest.TempPathFactory,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert rule in NODE
    code = NODE.replace(rule, mistake)
    with pytest.raises(AssertionError, match=failure):  # noqa: PT012
        for seed in SEEDS:
            GuideIsland(seed, tmp_path_factory.mktemp("island"), monkeypatch, code).run()


def test_the_reference_covers_each_public_name_of_the_core() -> None:
    page = (ROOT / "docs" / "api" / "core.md").read_text()
    names = set(paxos_ray.core.__all__) - {"Promise"}  # the former name of `Position`
    assert {name for name in names if not re.search(rf"[.`]{name}\b", page)} == set()
