"""The report of a run: on the terminal, as JSON, and as a self-contained HTML page."""

import json
import re
from collections import Counter
from html.parser import HTMLParser

import pytest

from paxos_ray.chaos import Check, Event, Findings, Plan, page
from paxos_ray.chaos.pauses import Wait
from paxos_ray.cli.commands.chaos import findings_json, show

HOSTILE = "<script>alert('&')</script>"


def make_findings(*, wrong: tuple[str, ...] = ()) -> Findings:
    findings = Findings("shop", Plan(("kill", "node", "rpc"), 60.0, 17))
    findings.seconds = 61.0
    findings.calls = Counter(increment=1_200, value=34)
    findings.answered = 1_230
    findings.waits = [Wait(0.5, 0.51), Wait(10.0, 10.75)]
    findings.events = [
        Event(0, "rpc", "Ray loses calls", 0.0, 60.0, 60.0, None, 700.0),
        Event(1, "kill", f"c1, {HOSTILE}", 10.0, 12.0, 13.5, None, 750.4),
        Event(2, "node", "node leader", 20.0, 20.0, 20.1, "no leader answers"),
    ]
    findings.checks = [
        Check("linearizable", "34 calls"),
        Check("exactly once", "1,200 operations", wrong),
    ]
    return findings


class Tags(HTMLParser):
    """A parser that keeps the open tags, and counts all tags."""

    def __init__(self) -> None:
        super().__init__()
        self.open: list[str] = []
        self.seen: Counter[str] = Counter()
        self.addresses: list[str] = []

    def handle_starttag(self, tag: str, attributes: list[tuple[str, str | None]]) -> None:
        self.seen[tag] += 1
        self.addresses += [str(value) for name, value in attributes if name in ("src", "href")]
        if tag != "meta":
            self.open.append(tag)

    def handle_startendtag(self, tag: str, attributes: list[tuple[str, str | None]]) -> None:
        self.seen[tag] += 1

    def handle_endtag(self, tag: str) -> None:
        assert self.open.pop() == tag


def test_the_page_is_complete_and_has_no_scripts() -> None:
    text = page(make_findings(wrong=(f"{HOSTILE} was lost",)))
    tags = Tags()
    tags.feed(text)
    assert tags.open == []
    assert tags.seen["script"] == 0
    assert tags.addresses == []
    assert "url(" not in text
    assert "&lt;script&gt;alert(&#x27;&amp;&#x27;)&lt;/script&gt; was lost" in text
    assert tags.seen["rect"] == 4  # two faults, and the recovery after each
    assert "skipped (node leader): no leader answers" in text


def test_the_page_shows_the_verdict() -> None:
    assert re.search(r'class="verdict good">Good<', page(make_findings()))
    assert re.search(r'class="verdict bad">BAD<', page(make_findings(wrong=("lost",))))


def test_a_page_of_a_run_in_which_nothing_happened() -> None:
    findings = Findings("shop", Plan())
    assert "BAD" in page(findings)  # nothing was checked


def test_json() -> None:
    report = json.loads(json.dumps(findings_json(make_findings(wrong=("lost",)))))
    assert report["good"] is False
    assert report["seed"] == 17
    assert report["calls"] == {"increment": 1200, "value": 34}
    assert report["pauses"] == {"kill": {"times": 1, "median_ms": 750.4, "worst_ms": 750.4}}
    assert report["checks"][1]["wrong"] == ["lost"]
    assert [fault["left_out"] for fault in report["faults"]] == [None, None, "no leader answers"]


def test_on_the_terminal(capsys: pytest.CaptureFixture[str]) -> None:
    show(make_findings())
    out = capsys.readouterr().out
    assert "All checks passed." in out
    assert "750 ms" in out
    assert "seed 17" in out
    show(make_findings(wrong=("[3] was lost",)))
    out = capsys.readouterr().out
    assert "exactly once: [3] was lost" in out
    assert "BAD" in out
