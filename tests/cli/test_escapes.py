"""No command passes control characters in user input to the screen."""

import json
import sys
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from paxos_ray import testing
from paxos_ray.cli import cluster, secret
from paxos_ray.cli.output.render import only_results, print_table, table

TEXT = "a\x1b[2J\nb\tc\x9b\u202e"
SHOWN = r"a\x1b[2J\nb\tc\x9b\u202e"


class Echo:
    def echo(self, text: str) -> str:
        return text

    def fail(self, text: str) -> None:
        raise ValueError(text)


@pytest.fixture(scope="module")
def shop() -> Iterator[testing.LocalIsland]:
    with testing.island("shop") as island:
        island.map("map" + TEXT).put(TEXT, TEXT)
        jobs = island.queue("jobs")
        jobs.put(TEXT)
        jobs.bury(jobs.take().delivery, TEXT)
        island.actors(TEXT, Echo, attempts=1)[TEXT].echo(TEXT)
        island.actors(TEXT)[TEXT].fail.send(TEXT)
        with pytest.warns(testing.UnheardError):
            island.advance(0)
        yield island


@pytest.fixture
def run(shop: testing.LocalIsland, program: Any, monkeypatch: pytest.MonkeyPatch) -> Any:
    status = SimpleNamespace(actors=(shop.actors(TEXT).status(),))
    monkeypatch.setattr(shop, "status", lambda **_: status, raising=False)
    monkeypatch.setattr(cluster, "running", lambda _: only_results(sys.stderr))
    monkeypatch.setattr(secret, "attach", lambda _: shop)
    return lambda line: program(*(word.replace("TEXT", TEXT) for word in line.split()))


@pytest.mark.parametrize(
    "line",
    [
        "map ls shop mapTEXT",
        "queue dead shop jobs",
        "objects shop",
        "actors shop",
        "actors keys shop TEXT",
        "actors inspect shop TEXT TEXT",
        "actors call shop TEXT TEXT fail TEXT",
        "messages dead shop --actors TEXT",
        "log shop --since 1/0 --timeout 0.1",
    ],
)
def test_lists_tables_and_errors_are_escaped(run: Any, line: str) -> None:
    _, out, err = run(line)
    assert SHOWN in out + err
    assert not any(part in out + err for part in ("\x1b", "\nb", "\tc", "\x9b", "\u202e"))


def test_titles_and_notes_are_escaped(capsys: pytest.CaptureFixture[str]) -> None:
    print_table(TEXT, table("empty"), [TEXT])
    title, *_, note = capsys.readouterr().out.splitlines()
    assert title == note == SHOWN


def test_a_traceback_keeps_only_its_line_breaks(run: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PAXOS_RAY_TRACEBACK", "1")
    err = run("actors call shop TEXT TEXT fail TEXT").err
    assert "Traceback (most recent call last):\n" in err and "\x1b" not in err


def test_json_is_exact_and_harmless(run: Any) -> None:
    out = run("map ls shop mapTEXT --json").out
    assert json.loads(out) == {"key": TEXT, "version": 1, "value": TEXT}
    assert out[:-1].isprintable()


@pytest.mark.parametrize("line", ["map get shop mapTEXT TEXT", "actors call shop TEXT 1 echo TEXT"])
def test_a_single_value_is_exact_unless_it_goes_to_a_terminal(
    run: Any, line: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert run(line).out == TEXT + "\n"
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    assert run(line).out == "a\\x1b[2J\nb\tc\\x9b\\u202e\n"
