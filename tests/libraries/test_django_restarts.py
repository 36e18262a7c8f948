"""A Django application on PostgreSQL goes through random stops, reloads and kills under load.

It then moves to Ray. The variables DRILL_FAULTS and DRILL_SEED choose another drill."""

import itertools
import os
import random
import signal
import sys
import threading
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import httpx
import pytest

import paxos_ray
from tests.embedding.owners import Programs
from tests.libraries.django_project import ON_RAY, DjangoProject
from tests.support.guide_project import reserved_port
from tests.support.soon import SOON_S, until

pytest.importorskip("django")
pytest.importorskip("gunicorn")
psycopg = pytest.importorskip("psycopg")

pytestmark = pytest.mark.slow

FAULTS = int(os.environ.get("DRILL_FAULTS", "18"))
SEED = int(os.environ.get("DRILL_SEED", "1"))
CONFIRMED_EVERY = 20  # these orders stay open until the application runs on Ray

SETTINGS = """
DATABASES["default"] = dict(
    ENGINE="django.db.backends.postgresql", NAME="postgres", USER="postgres", HOST="127.0.0.1",
    PORT={port},
)
"""

MODELS = """
class Attempt(models.Model):
    number = models.IntegerField()
    step = models.TextField()
    pid = models.IntegerField()
"""

WORKFLOW = f"""
import time
from concurrent.futures import ThreadPoolExecutor
from orders.models import Attempt

pool = ThreadPoolExecutor(4)  # rejects work once the program is exiting

def work(name, number):
    pool.submit(Attempt.objects.create, number=number, step=name, pid=os.getpid()).result()
    time.sleep(number % 8 / 4 if name == "charge" else 0)
    pool.submit(Attempt.objects.exists).result()

class Order:
    @workflow
    async def place(self, number):
        try:
            await step(work, "reserve", number)
            await step(work, "charge", number)
            if number % {CONFIRMED_EVERY} == 0:
                await context().receive("confirmation")
            await step(work, "mail", number)
        except Exception as error:
            return f"refunded: {{error!r}}"
        return "paid"
"""


class Site(Programs):
    """Gunicorn with four processes, the worker, and the customers."""

    def __init__(self, project, port):
        super().__init__(project.folder)
        self.url = f"http://127.0.0.1:{port}"
        self.acknowledged = []
        self.errors = []
        self.killed = set()
        self._variables = project.variables | {"DATABASE_FILE": "", "ISLAND_FOLDER": "state"}
        self._numbers = itertools.count(1)
        self._start_web()
        self._start_worker()

    def _start_web(self, *options):
        line = f"-m gunicorn mysite.wsgi --workers 4 --bind {self.url.removeprefix('http://')}"
        self.web = self.start(*line.split(), *options, env=self._variables)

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

    def restart_web(self, how, *options):
        os.killpg(self.web.pid, how)
        self.web.wait(SOON_S)
        self._start_web(*options)

    def kill_web_process(self):
        children = Path(f"/proc/{self.web.pid}/task/{self.web.pid}/children").read_text()
        with suppress(ProcessLookupError):
            os.kill(int(children.split()[0]), signal.SIGKILL)

    @contextmanager
    def under_load(self):
        is_over = threading.Event()

        def place_orders():
            with httpx.Client(base_url=self.url, timeout=SOON_S, trust_env=False) as web:
                while not is_over.wait(0.15):
                    number = next(self._numbers)
                    with suppress(httpx.TransportError):  # gunicorn is down
                        response = web.post(f"/orders/{number}/place", data={"cents": number})
                        (self.acknowledged if response.is_success else self.errors).append(number)

        with ThreadPoolExecutor() as pool:
            customers = [pool.submit(place_orders) for _ in range(4)]
            try:
                yield
            finally:
                is_over.set()
        for customer in customers:
            customer.result()

    def await_orders(self, count):
        wanted = len(self.acknowledged) + count
        until(lambda: len(self.acknowledged) >= wanted, lambda: self.output[-5_000:])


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


def create_project(folder, name, port, postgres):
    project = DjangoProject(folder, name, port)
    for file, text in {
        "mysite/settings.py": SETTINGS.format(port=postgres.port),
        "orders/models.py": MODELS,
        "orders/workflows.py": WORKFLOW,
    }.items():
        with (folder / file).open("a") as module:
            module.write(text)
    views = folder / "orders/views.py"
    views.write_text(views.read_text().replace("timeout_s=20", f"timeout_s={SOON_S}"))
    migrate = "python manage.py makemigrations orders && python manage.py migrate"
    project.run(["export DATABASE_FILE=unused", migrate])
    return project


def test_no_start_is_lost_and_only_a_kill_repeats_a_step(cluster, name, postgres, tmp_path):
    chance = random.Random(SEED)
    faults = chance.sample(list(itertools.islice(itertools.cycle(KINDS), FAULTS)), FAULTS)
    with reserved_port() as port:
        project = create_project(tmp_path, name, port, postgres)
        with Site(project, port) as site:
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
