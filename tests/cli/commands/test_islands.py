"""The commands on a real cluster, from `launch` to `shutdown`."""

import json
import math
import os
import signal
import subprocess
import sys
from pathlib import Path
from threading import Timer
from typing import Any
from urllib.request import urlopen

import pytest

import paxos_ray
from paxos_ray.cli.commands import demo
from paxos_ray.cli.exact import exactly
from paxos_ray.cli.ui.server import PageServer
from paxos_ray.retry import Deadline

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cluster")]


@pytest.fixture
def program_at(program: Any, monkeypatch: pytest.MonkeyPatch) -> Any:
    """A function that runs `paxos-ray` on the cluster that the tests share."""
    monkeypatch.setenv("RAY_ADDRESS", "auto")  # not resolved: this process is already connected
    return program


def test_from_launch_to_shutdown(
    program_at: Any, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    ran = program_at("launch", name, "--citizens", 1, "--json")
    assert ran.code == 0, ran.err
    assert "one citizen: one death can lose data" in " ".join(ran.err.split())
    printed = json.loads(ran.out)
    assert printed["island"] == name
    assert len(printed["citizens"]) == printed["population"] == 1
    assert printed["citizens"][0]["seat"] == "leader"

    assert program_at("counter", "increment", name, "ships")[:2] == (0, "1\n")
    assert program_at("counter", "increment", name, "ships", 10**30)[:2] == (0, f"{10**30 + 1}\n")
    assert program_at("counter", "increment", name, "ships", "-3")[:2] == (0, f"{10**30 - 2}\n")
    assert json.loads(program_at("counter", "value", name, "ships", "--json").out) == {
        "island": name,
        "counter": "ships",
        "value": 10**30 - 2,
    }
    eventually = program_at("counter", "value", name, "ships", "--eventual")
    assert eventually[:2] == (0, f"{10**30 - 2}\n"), "there is one citizen"

    ran = program_at("log", name, "--since", "earliest", "--count", 1)
    assert ran.code == 0, ran.err
    assert ran.out.startswith("1/0\t")
    assert "government: majority" in ran.out
    ran = program_at("log", name, "--since", "earliest", "--timeout", 1)
    assert ran.code == 5, "nothing more comes"
    suffix = f"ships.increment({10**30}) -> {10**30 + 1}"
    (line,) = [line for line in ran.out.splitlines() if line.endswith(suffix)]
    since = line.partition("\t")[0]
    ran = program_at("log", name, "--since", since, "--timeout", 1, "--json")
    assert ran.code == 5, ran.err
    printed = [json.loads(line) for line in ran.out.splitlines()]
    assert [call for entry in printed for call in entry.get("operations", ())] == [
        {
            "sequence": 3,
            "object": "ships",
            "method": "increment",
            "arguments": [-3],
            "value": 10**30 - 2,
        }
    ]
    assert program_at("log", name, "--since", printed[-1]["promise"], "--timeout", 0.5).code == 5

    program_at("queue", "put", name, "jobs", "paint")
    assert program_at("queue", "take", name, "jobs")[:2] == (0, "paint\n")

    ran = program_at("scale", name, 3, "--json")
    assert ran.code == 0, ran.err
    printed = json.loads(ran.out)
    assert [citizen["seat"] for citizen in printed["citizens"]] == [
        "leader",
        "majority",
        "minority",
    ]
    assert printed["autoscale"] is None
    rules = ("--reads-per-citizen", 1_000)
    ran = program_at("autoscale", name, 3, 9, *rules, "--json")
    assert ran.code == 0, ran.err
    assert json.loads(ran.out)["autoscale"]["maximum"] == 9
    assert "autoscale: 3 to 9 citizens" in " ".join(program_at("status", name).out.split())
    assert program_at("autoscale", name, 9, 3, *rules).code == 4
    printed = json.loads(program_at("status", name, "--json", "--digests").out)
    assert all(citizen["alive"] for citizen in printed["citizens"])
    assert all(len(citizen["digest"]) == 64 for citizen in printed["citizens"])
    served: list[Any] = []
    monkeypatch.setattr(PageServer, "serve_forever", lambda server: served.append(server.endpoints))
    assert program_at("ui").code == program_at("ui", name).code == 0
    assert all(name in [island["name"] for island in each["islands"]()] for each in served)
    assert program_at("ui", f"{name}-not").code == 4
    refreshes = program_at("top", name, "--count", "2", "--interval", "0.1").out
    assert refreshes.count("leads government") == 2 and refreshes.split().count("leader") == 2
    ran = program_at("status", name)
    assert ran.code == 0
    assert "leader" in ran.out

    assert name in json.loads(program_at("status", "--json").out)["islands"]
    assert name in program_at("status").out.splitlines()
    ran = program_at("shutdown", name)
    assert (ran.code, "pass --yes" in ran.err, name in paxos_ray.islands()) == (4, True, True)
    assert program_at("shutdown", name, "--yes").code == 0
    assert program_at("status", name).code == 4


def test_every_value_of_the_log_can_be_read_back(program_at: Any, name: str) -> None:
    island = paxos_ray.launch(name, 3, progress=False)
    values = {"bytes": b"\xff", "tuple": (1, 2.5), "inf": math.inf, "keys": {1: "a", (2,): "b"}}
    stored = island.map("stored")
    for key, value in values.items():
        stored.put(key, value)
    ran = program_at("log", name, "--since", "earliest", "--timeout", 2, "--json")
    assert ran.code == 5, "nothing more comes"
    read = {}
    for line in ran.out.splitlines():
        entry = json.loads(line, parse_constant=pytest.fail)
        for operation in entry.get("operations", ()):
            key, value, *_ = exactly(operation)["arguments"]
            read[key] = value
    assert read == values


def test_a_secret_that_was_launched_with_its_byte_order_mark(
    program_at: Any, name: str, tmp_path: Path
) -> None:
    file = tmp_path / "secret"
    file.write_text("correct horse battery staple\r\n", "utf-16", newline="")
    paxos_ray.launch(name, 3, secret=file.read_bytes(), progress=False)
    ran = program_at("--secret-file", file, "counter", "increment", name, "ships")
    assert ran[:2] == (0, "1\n"), ran.err
    assert program_at("--secret-file", file, "shutdown", name, "--yes").code == 0


def test_invalid_requests_are_rejected(program_at: Any, name: str) -> None:
    for arguments in (
        ("status", name),
        ("scale", name, 3),
        ("shutdown", name),
        ("log", name),
        ("counter", "value", name, "ships"),
        ("counter", "increment", name, "ships"),
    ):
        ran = program_at(*arguments)
        assert ran.code == 4
        assert ran.out == ""
        assert ran.err.startswith("paxos-ray: ")
        assert name in ran.err
    assert program_at("launch", name, "--citizens", 1).code == 0
    ran = program_at("launch", name, "--citizens", 1)
    assert ran.code == 4
    assert name in ran.err
    assert program_at("launch", name, "--citizens", 5, "--get-if-exists").code == 0
    assert len(paxos_ray.attach(name).government().citizens) == 1
    ran = program_at("counter", "value", name, "ships")
    assert (ran.code, ran.out) == (4, "")
    assert "ships" in ran.err


def test_a_cluster_without_islands_says_so(
    program_at: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(paxos_ray, "islands", list)  # other tests may have islands there
    ran = program_at("status")
    assert (ran.code, ran.out) == (0, "")
    assert "There is no island on the Ray cluster at" in ran.err
    ran = program_at("status", "--json")
    assert (ran.code, json.loads(ran.out)) == (0, {"islands": []})


def test_a_small_demo(program_at: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    pages: list[str] = []

    def act_as_user(line: str) -> None:
        """Open the page; at the end, look at it and press Ctrl-C."""
        if line.startswith("http"):
            urlopen(line).close()
            pages.append(line.replace("?", "islands?"))
        elif "Ctrl-C" in line:
            while "The leader" not in str(json.load(urlopen(pages[0]))[0]["incidents"]):
                assert not deadline.expired
            raise KeyboardInterrupt

    monkeypatch.setattr(demo, "say", act_as_user)
    monkeypatch.setattr(demo, "_WATCHED_S", 1.0)
    deadline = Deadline(180)
    text = tmp_path / "text"
    text.write_text("It was the best of times, it was the worst of times\n" * 20)
    records = tmp_path / "records"
    ran = program_at("demo", text, "--increments", 6_000, "--json", "--record", records, "--ui")
    assert ran.code == 0, ran.err
    printed = json.loads(ran.out)
    assert printed["exact"] is True
    assert printed["total"]["expected"] == printed["total"]["counted"] >= 6_000
    assert printed["distinct"] == 7
    assert printed["wrong"] == {}
    assert printed["pause_ms"] > 0
    assert len(printed["digests"]) == 3
    assert [government["when"] for government in printed["governments"]] == [
        "launched",
        "leader killed",
        "scaled to 7",
        "scaled to 3",
    ]
    assert printed["governments"][1]["majority"][0] != printed["killed"]

    # The killed citizen may have left a record whose last line is cut off.
    ran = program_at("replay", records, "--up-to-torn", "--json")
    assert ran.code == 0, ran.out
    replayed = {record["citizen"] for record in json.loads(ran.out)["records"]}
    assert len(replayed) >= 8, "five, one that replaces the killed leader, and two more"
    assert replayed > {printed["killed"], *printed["digests"]}


WITH_LEAN_RAY = """
from paxos_ray.cli import main
from tests.support.lean_node import lean_init
with lean_init():
    main()
"""


def test_launch_without_a_cluster_runs_until_it_is_interrupted(name: str) -> None:
    environment = {**os.environ, "WORKER_ORIGINS": "1"}
    command = [sys.executable, "-c", WITH_LEAN_RAY, "launch", name, "--citizens", "1", "--json"]
    command += ["--address", "local"]  # else it would use the cluster of the tests
    with subprocess.Popen(
        command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as process:
        limit = Timer(120, process.kill)  # else a missing line would hang the test
        limit.start()
        try:
            assert process.stdout is not None and process.stderr is not None
            printed = ""
            while not printed.endswith("\n}\n"):
                line = process.stdout.readline()
                assert line, process.stderr.read()
                printed += line
            assert json.loads(printed)["island"] == name
            while "Ctrl-C" not in (line := process.stderr.readline()):
                assert line
            process.send_signal(signal.SIGINT)
            assert process.wait(timeout=60) == 0
        finally:
            limit.cancel()
            process.kill()


def test_an_island_with_a_secret(
    program_at: Any, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    right, wrong, short = tmp_path / "right", tmp_path / "wrong", tmp_path / "short"
    right.write_text("correct horse battery staple\n")
    saved = tmp_path / "saved by another editor"
    saved.write_text("correct horse battery staple\r\n", "utf-16", newline="")
    wrong.write_text("incorrect horse battery staple\n")
    short.write_text("horse\n")
    monkeypatch.delenv("PAXOS_RAY_SECRET", raising=False)
    ran = program_at("--secret-file", short, "launch", name, "--citizens", 1)
    assert (ran.code, "at least 16 bytes" in ran.err) == (4, True), ran.err
    ran = program_at("--secret-file", tmp_path / "none", "launch", name)
    assert (ran.code, "--secret-file" in ran.err) == (2, True), ran.err
    ran = program_at("--secret-file", right, "launch", name, "--citizens", 1)
    try:
        assert ran.code == 0, ran.err
        assert "horse" not in ran.out + ran.err
        increment = ("counter", "increment", name, "ships")
        assert program_at("--secret-file", right, *increment)[:2] == (0, "1\n")
        assert program_at("--secret-file", saved, *increment)[:2] == (0, "2\n")
        for refused in (("--secret-file", wrong, *increment), increment):
            ran = program_at(*refused)
            assert (ran.code, "secret" in ran.err) == (4, True), ran.err
        monkeypatch.setenv("PAXOS_RAY_SECRET", right.read_text().strip())
        assert program_at(*increment)[:2] == (0, "3\n")
        ran = program_at("--secret-file", wrong, *increment)
        assert ran.code == 4, "the file takes precedence over the environment"
        monkeypatch.delenv("PAXOS_RAY_SECRET")
    finally:
        assert program_at("--secret-file", right, "shutdown", name, "--yes").code == 0
