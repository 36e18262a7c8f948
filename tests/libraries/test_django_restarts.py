"""A Django application on PostgreSQL goes through random stops, reloads and kills under load.

It then moves to Ray. The variables DRILL_FAULTS and DRILL_SEED choose another drill."""

import itertools
import os
import random
import signal
import sys
from collections import Counter, defaultdict

import pytest

import paxos_ray
from tests.libraries.django_drill import CONFIRMED_EVERY, FAULTS, SEED, Site, create_project
from tests.libraries.django_project import ON_RAY
from tests.support.guide_project import reserved_port
from tests.support.soon import SOON_S

pytest.importorskip("django")
pytest.importorskip("gunicorn")
psycopg = pytest.importorskip("psycopg")

pytestmark = pytest.mark.slow

SETTINGS = """
DATABASES["default"] = dict(
    ENGINE="django.db.backends.postgresql", NAME="postgres", USER="postgres", HOST="127.0.0.1",
    PORT={port},
)
"""


class WorkerSite(Site):
    """A site whose island is embedded in a worker."""

    def __init__(self, project, port):
        variables = project.variables | {"DATABASE_FILE": "", "ISLAND_FOLDER": "state"}
        super().__init__(project, f"127.0.0.1:{port}", variables)
        self.url = f"http://127.0.0.1:{port}"
        self.killed = set()
        self._start_worker()

    def _start_worker(self):
        self.worker = self.start("manage.py", "worker", env=self._variables)

    def restart_worker(self, how, overlaps=False):
        old = self.worker
        os.killpg(old.pid, how)
        if how == signal.SIGKILL:
            self.killed.add(old.pid)
        if not overlaps:
            old.wait(SOON_S)
        self._start_worker()
        old.wait(SOON_S)


KINDS = {
    "worker: Ctrl-C": lambda site: site.restart_worker(signal.SIGINT),
    "worker: SIGTERM": lambda site: site.restart_worker(signal.SIGTERM),
    "worker: SIGHUP": lambda site: site.restart_worker(signal.SIGHUP),
    "worker: overlapping restart": lambda site: site.restart_worker(signal.SIGTERM, overlaps=True),
    "worker: SIGKILL": lambda site: site.restart_worker(signal.SIGKILL),
    "web: reload": lambda site: site.web.send_signal(signal.SIGHUP),
    "web: SIGTERM": lambda site: site.restart_web(signal.SIGTERM, "--preload"),
    "web: SIGKILL": lambda site: site.restart_web(signal.SIGKILL),
    "web: SIGKILL of one process": Site.kill_web_process,
}


def test_no_start_is_lost_and_only_a_kill_repeats_a_step(cluster, name, postgres, tmp_path):
    chance = random.Random(SEED)
    faults = chance.sample(list(itertools.islice(itertools.cycle(KINDS), FAULTS)), FAULTS)
    with reserved_port() as port:
        project = create_project(tmp_path, name, port, SETTINGS.format(port=postgres.port), "none")
        with WorkerSite(project, port) as site:
            with site.under_load():
                for fault in faults:
                    site.await_orders(chance.randint(8, 50))
                    KINDS[fault](site)
                site.await_orders(8)
            site.worker.terminate()
            site.worker.wait(SOON_S)
        project.variables["RAY_ADDRESS"] = cluster
        with project.serving(ON_RAY, workers=4):
            open_orders = [number for number in site.acknowledged if number % CONFIRMED_EVERY == 0]
            project.request(
                [f'curl -X POST {site.url}/orders/{n}/confirm  # "result"' for n in open_orders]
            )
    island = paxos_ray.attach(name)
    orders = island.actors("orders")
    results = Counter(orders.run(n, "checkout").result(SOON_S) for n in site.acknowledged)
    island.shutdown()
    assert results == {"paid": len(site.acknowledged)}
    assert site.errors == []

    pids = defaultdict(list)
    with psycopg.connect(postgres.url) as database:
        query = "SELECT number, step, pid FROM orders_attempt ORDER BY id"
        for number, step, pid in database.execute(query):
            pids[number, step].append(pid)
    assert {(number, "mail") for number in site.acknowledged} <= pids.keys()
    repeated = [(step, pid) for step, attempts in pids.items() for pid in attempts[:-1]]
    assert [(step, pid) for step, pid in repeated if pid not in site.killed] == []
    sys.stdout.write(f"{FAULTS} faults, {results}, {len(repeated)} steps repeated after kills\n")
