"""The examples print what they should, each in a separate process, as users run them."""

import os
import re
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest
import ray

import paxos_ray
from tests.support.lean_node import LEAN_PYTHON
from tests.support.logged_errors import python_path

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cluster", "diverted_notices")]

ROOT = Path(__file__).parents[1]
LIMIT_S = 180


def run(example: str, *arguments: object, starts_ray: bool = False) -> str:
    """Run an example, and return its output. It uses the cluster that the tests share, because
    starting Ray takes seconds; one that `starts_ray` itself gets a lean one."""
    python = LEAN_PYTHON if starts_ray else [sys.executable]
    address = ray.get_runtime_context().gcs_address
    environment = {**os.environ, "RAY_ADDRESS": address, "PYTHONPATH": python_path(ROOT)}
    done = subprocess.run(
        [*python, str(ROOT / "examples" / example), *map(str, arguments)],
        env=environment,
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_replicated_counters() -> None:
    out = run("replicated_counters.py")
    assert "one ship: 1\n" in out
    assert "a thousand more: 1001\n" in out
    found = re.search(
        r"killed the leader (\w+); one more ship: 1002\n"
        r"now (\w+) is the leader, and the count is 1002",
        out,
    )
    assert found is not None, out
    assert found[1] != found[2]
    scaled = re.findall(r"scaled to (\d) citizens; the count is (\d+) \(expected \2\)", out)
    assert [citizens for citizens, _ in scaled] == ["5", "3"], out
    assert 1002 < int(scaled[0][1]) < int(scaled[1][1])


def test_miniature_island() -> None:
    out = run("miniature_island.py")
    assert "three citizens: {'a': 0, 'b': 0, 'c': 0}\n" in out
    assert "four citizens: {'a': 40, 'b': 40, 'c': 40, 'd': 40}\n" in out


def test_word_count(tmp_path: Path) -> None:
    for part in ("one", "two"):
        (tmp_path / part).write_text("the sea the ship\n" * 500 + part)
    out = run("word_count.py", tmp_path / "one", tmp_path / "two")
    assert "4002 words\n" in out
    assert "'the': 2000 (expected 2000)\n" in out
    assert "'sea': 1000 (expected 1000)\n" in out


def test_follow_the_log() -> None:
    out = run("follow_the_log.py")
    assert "sold: {'apples': 5, 'pears': 5, 'plums': 7}\n" in out
    assert "then: {'pears': 6}\n" in out


def test_inventory() -> None:
    out = run("inventory.py")
    assert "sold despite a leader crash: 250\n" in out
    assert "left: 0 orders: 250\n" in out
    assert "refused: 4 sail wanted\n" in out
    assert "sails left: 3 orders: 250\n" in out


def test_upgrade() -> None:
    out = run("upgrade.py")
    assert "no price for 'sail' so the old class stays: 0\n" in out
    assert "worth: 38\nropes via the old handle: 10\nworth: 50\n" in out


def test_pipeline() -> None:
    out = run("pipeline.py")
    steps = re.search(r"killed after (\d+) steps\nsteps run by this driver: (\d+)\n", out)
    assert steps is not None, out
    assert int(steps[1]) + int(steps[2]) == 24
    assert "all pages counted: True\n" in out


def test_rollouts() -> None:
    out = run("rollouts.py")
    assert "a replacement learner finished: True\n" in out
    assert "learned from 60 of 60 rollouts, 0 left\neach counted exactly once: True\n" in out


def test_work_queue() -> None:
    out = run("work_queue.py")
    assert "done: 40 right: True\n" in out
    assert "begun again: [13]\n" in out


def test_singleton() -> None:
    out = run("singleton.py")
    assert len(re.findall(r"^term \d+: clerk \d is writing; killing the", out, re.MULTILINE)) == 2
    assert "is writing; terms increase: True\n" in out
    assert re.search(r"^refused: term 1 was superseded by term \d+$", out, re.MULTILINE)
    assert "one writer per term: True\n" in out


def test_configuration() -> None:
    out = run("configuration.py")
    assert "the leader is dead\n" in out
    assert out.count("saw 20 changes, in order: True colour: blue\n") == 3


def test_page_views() -> None:
    out = run("page_views.py")
    assert "200 pages, 100 in the blog\n" in out
    assert "the first: {'blog/00': 10, 'blog/01': 10}\n" in out
    assert "shop views: 495\n" in out


def test_transfers() -> None:
    out = run("transfers.py")
    assert "total balance after a host crash: 2000\n" in out
    assert re.search(r"^all \d{3} transfers arrived exactly once: True$", out, re.MULTILINE), out


def test_pubsub() -> None:
    out = run("pubsub.py")
    assert "ann received all 100, once each and in order: True\n" in out
    assert "bob received only the first 50: True\n" in out


def test_bank() -> None:
    out = run("bank.py")
    assert "total balance after the crashes: 6000\n" in out
    assert "all 200 transfers arrived exactly once: True\n" in out


def test_batch_job() -> None:
    out = run("batch_job.py", starts_ray=True)
    assert "the driver was killed: True\n" in out
    found = re.search(r"the sum is correct: True\n(?:.*\n)*tasks that ran again: (\d+)\n", out)
    assert found is not None, out
    assert int(found[1]) <= 3 * 50, "only those that were under way in the three kills"


def test_saga() -> None:
    out = run("saga.py")
    assert "ann: paid by card, after book book\n" in out
    assert "bob: RunCancelled, after book book cancel cancel\n" in out
    assert "eve: SoldOut, after book book cancel cancel\n" in out
    assert "bookings: ann.flight ann.hotel\n" in out


def test_checkout() -> None:
    assert run("checkout.py").splitlines() == [
        "rope: the total is 12",
        "anchor: out of stock",
        "lamp: the total is 42",
        "pay: charged 42 to visa",
        "pay again: charged 42 to visa",
        "next checkout: the total is 12",
    ]


def test_task_results() -> None:
    out = run("task_results.py")
    assert "boat: 1114\n" in out  # the first task, which waits until later ones are stored
    assert "mast: {'cost': 700, 'price': 1050}\n" in out
    assert "a keel is too expensive" in out


def test_the_shop_passes_its_own_tests() -> None:
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "no:cacheprovider"],
        cwd=ROOT / "examples" / "shop",
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
    )
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")
def test_the_readme_of_the_shop(cluster: str, name: str, tmp_path: Path) -> None:
    project = shutil.copytree(ROOT / "examples" / "shop", tmp_path / "project")
    section = (project / "README.md").read_text().partition("## Deploy it")[2]
    script = "\n".join(re.findall(r"^    (.*)", section, re.MULTILINE))
    script = script.replace("--env", "--env SHOP_PAYMENTS_URL --env", 1)  # for a free port
    paxos_ray.launch(name, 1)
    with socket.create_server(("127.0.0.1", 0)) as unused:
        url = f"http://127.0.0.1:{unused.getsockname()[1]}"
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    script = "trap 'kill $!' ERR\n" + script.replace(" shop ", f" {name} ")
    done = subprocess.run(
        ["timeout", "280", "bash", "-ec", script],  # which also ends the payment server
        cwd=project,
        env={**os.environ, "PATH": path, "RAY_ADDRESS": cluster, "SHOP_PAYMENTS_URL": url},
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    for expected in ["charged ann 100", *re.findall("# (.*)", script)]:
        assert expected in done.stdout.replace("\t", " ")
