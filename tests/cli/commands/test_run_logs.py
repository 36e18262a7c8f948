"""`paxos-ray runs logs`."""

import json
import logging
import os
import signal
import sys
from logging.config import dictConfig
from types import SimpleNamespace

import pytest
import ray

import paxos_ray
from paxos_ray import context, step, workflow
from paxos_ray.durable.workflows.processes import EMBEDDED_NODE, Process
from paxos_ray.island import run_logs
from paxos_ray.transport.ray_internals import log_directory
from tests.support.soon import SOON_S, until


def agent_class() -> type:
    log = logging.getLogger("agent")

    def search(question):
        try:
            raise KeyError(question)
        except KeyError:
            log.exception("no [bold]hit[/bold]")

    def train():
        os.write(1, b"epoch %d \xff\x1b[2J\n" % context().attempt)
        os.system("echo of a child >&2")
        if context().attempt == 1:
            raise ValueError("diverged")

    class Agent:
        @workflow
        async def answer(self, question, is_long=False):
            logging.warning("asked %s", question)
            if is_long:
                await step(search, question)
                await step.options(detached=True, attempts=2)(train)
                await context().receive("go")
                log.warning("answered")

        @workflow
        async def again(self, rounds):
            if rounds:
                context().continue_as_new(rounds - 1)

    return Agent


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")
def test_the_logs_of_a_run_are_found_in_all_its_processes(name, cluster, program, monkeypatch):
    agents = paxos_ray.launch(name, citizens=1).actors("agents", agent_class(), hosts=1)
    agents["b"].answer.options(run_id="r").start("of another key").result(SOON_S)
    agents["a"].answer.options(run_id="r").start("of a deleted run").result(SOON_S)
    agents.run("a", "r").delete()
    run = agents["a"].answer.options(run_id="r").start("why", is_long=True)
    until(lambda: run.status().steps == 2)
    (host,) = agents.status().hosts
    os.kill(host.pid, signal.SIGKILL)
    run.signal("go")
    run.result(SOON_S)
    (searched,), trained = (each.attempts for each in run.steps())
    assert (searched.pid, searched.node_id) == (host.pid, host.node_id)

    def logs(*words):
        return program("runs", "logs", name, "agents", "a", "r", "--address", cluster, *words)

    code, out, err = logs()
    assert (code, err) == (0, "")
    assert [line.split(" -- ")[1] for line in out.splitlines() if " -- " in line] == [
        "asked why",
        "no [bold]hit[/bold]",
        "answered",
    ]
    assert "\n    KeyError: 'why'\n" in out
    for number, attempt in enumerate(trained, 1):
        place = f"attempt {number}, process {attempt.pid} on {attempt.address}"
        assert f"{place}, stdout <==\nepoch {number} \\xff\\x1b[2J\n==>" in out
        assert f"{place}, stderr <==\nof a child\n==>" in out

    for path in log_directory().glob(f"worker-*-{trained[0].pid}.*"):
        path.unlink()
    rows = list(map(json.loads, logs("--json", "--replays").out.splitlines()))
    assert sum("asked why" in (row["text"] or "") for row in rows) == 2
    assert [(row["pid"], row["missing"]) for row in rows if row["missing"]] == [
        (trained[0].pid, "its log files are gone")
    ]

    monkeypatch.setattr(ray, "nodes", lambda: [{"NodeID": host.node_id, "Alive": False}])
    assert f"process {host.pid} on {searched.address}: its node is gone.\n" in logs().err
    monkeypatch.setattr(ray, "nodes", list)
    assert "it was part of another Ray cluster" in logs().err


def test_the_command_says_why_it_prints_nothing(shop, program, monkeypatch):
    shop.actors("agents", agent_class())["a"].again.options(run_id="r").start(1).result(SOON_S)
    code, out, err = program("runs", "logs", "shop", "agents", "a", "r")
    assert (code, out) == (0, "")
    assert "continued as new" in err and "its node was not recorded" in err
    monkeypatch.setattr(run_logs._Node, "read", lambda *_: ())
    assert "No records were found" in program("runs", "logs", "shop", "agents", "a", "r").err
    assert program("runs", "logs", "shop", "agents", "a", "other").code == 4


def talker_class() -> type:
    def talk():
        import loguru
        import structlog

        sys.stdout.reconfigure(line_buffering=True)
        sys.stdout.write("printed\n")
        loguru.logger.info("by loguru")
        structlog.get_logger().info("by structlog")
        logging.basicConfig(level="INFO", format="basic: %(message)s")
        logging.getLogger("talker").info("first")
        handler = {"class": "logging.StreamHandler", "stream": "ext://sys.stdout"}
        root = {"handlers": ["console"]}
        dictConfig({"version": 1, "handlers": {"console": handler}, "root": root})
        logging.getLogger().info("by dictConfig")
        sys.stderr.write("\r1 of 2\r2 of 2")

    class Talker:
        @workflow
        async def run(self):
            await step(talk)

    return Talker


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")
def test_all_that_a_step_writes_is_found_even_after_a_restore(name, cluster, program, tmp_path):
    island = paxos_ray.launch(name, citizens=1)
    talkers = island.actors("talkers", talker_class(), hosts=1)
    talkers["a"].run.options(run_id="r").start().result(SOON_S)

    def logs():
        return program("runs", "logs", name, "talkers", "a", "r", "--address", cluster).out

    until(lambda: "\n2 of 2\n" in logs())
    backup = island.backup(tmp_path)
    island.shutdown()
    paxos_ray.restore(name, backup.url, citizens=1)
    out = logs()
    for text in ("\nprinted\n", "by loguru\n", "by structlog", "basic: first\n", "by dictConfig\n"):
        assert out.count(text) == 1
    assert "x1b" not in out and "1 of 2" not in out


def test_logs_from_before_a_move_to_ray_come_from_the_program():
    host = run_logs.LogSource._make([None] * len(run_logs.LogSource._fields))
    found = SimpleNamespace(mark="", sources=[host._replace(process=Process(EMBEDDED_NODE, 7))])
    (part,) = run_logs.read_logs(found, with_replays=False, timeout_s=SOON_S)
    assert "embedded the island" in part.missing
