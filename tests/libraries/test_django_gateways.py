"""The Django drill on a cluster, with web servers that can reach only the gateways' port."""

import gc
import itertools
import os
import random
import signal
import sqlite3
import subprocess
import sys
from collections import Counter
from contextlib import closing

import pytest

from tests.cluster import network, storage, work
from tests.cluster.gateways import MACHINES, NodeGateways
from tests.cluster.network import address
from tests.cluster.nodes import HEAD, PORT, QUICK_HEALTH_CHECKS, Cluster
from tests.libraries.django_drill import FAULTS, SEED, Site, create_project
from tests.support.soon import SOON_S

pytest.importorskip("django")
pytest.importorskip("gunicorn")

pytestmark = pytest.mark.slow

SETTINGS = f'DATABASES["default"]["OPTIONS"] = dict(timeout={SOON_S})\n'

RESULTS = """
import os, sys, paxos_ray
from tests.libraries.django_drill import CONFIRMED_EVERY

orders = paxos_ray.attach("shop", address=os.environ["SHOP_ADDRESS"]).actors("orders")
runs = {number: orders.run(number, "checkout") for number in map(int, sys.argv[1:])}
for number, run in runs.items():
    if number % CONFIRMED_EVERY == 0:
        run.signal("confirmation")
for run in runs.values():
    print(run.result())
"""


class Drill:
    def __init__(self, cluster, gateways, site):
        self.cluster = cluster
        self.gateways = gateways
        self.site = site

    def restart_gateways(self, how):
        for machine in MACHINES:
            self.gateways.restart_gateway(machine, how)

    def freeze_gateway(self):
        self.gateways.processes[1].send_signal(signal.SIGSTOP)
        self.site.await_orders(8)
        self.gateways.restart_gateway(1, signal.SIGKILL)

    def kill_leader(self):
        status = self.cluster.client(HEAD).call(work.await_status, "shop")
        os.kill(status.citizens[0].pid, signal.SIGKILL)

    def kill_head(self):
        """While the head is down, one gateway is killed too, and the web servers restart."""
        self.cluster.client(HEAD).call(work.await_status, "shop")
        self.cluster.kill(HEAD)
        self.site.await_orders(8)
        self.gateways.processes[1].kill()
        self.site.restart_web(signal.SIGTERM)
        self.site.await_orders(8)
        self.cluster.start(HEAD)
        self.cluster.await_nodes(range(4))
        self.gateways.start_gateway(1)


KINDS = {
    "gateways: SIGKILL": lambda drill: drill.restart_gateways(signal.SIGKILL),
    "gateways: SIGTERM": lambda drill: drill.restart_gateways(signal.SIGTERM),
    "gateway: SIGSTOP": Drill.freeze_gateway,
    "leader: SIGKILL": Drill.kill_leader,
    "head: SIGKILL": Drill.kill_head,
    "web: reload": lambda drill: drill.site.web.send_signal(signal.SIGHUP),
    "web: SIGTERM": lambda drill: drill.site.restart_web(signal.SIGTERM, "--preload"),
    "web: SIGKILL": lambda drill: drill.site.restart_web(signal.SIGKILL),
    "web: SIGKILL of one process": lambda drill: drill.site.kill_web_process(),
}


@pytest.fixture
def nodes():
    try:
        network.check()
    except network.NoNamespaces as error:
        pytest.skip(f"no network namespaces here: {error}")
    if not storage.installed():
        pytest.skip("redis-server is not installed")
    with Cluster.up(4, QUICK_HEALTH_CHECKS) as cluster:
        yield cluster


def deploy(cluster, folder, database):
    cluster.client(HEAD).call(work.launch, "shop", 3)
    words = "deploy shop orders orders.workflows:Order --env DATABASE_FILE --include mysite"
    program = "env", "-C", folder, sys.executable, "-m", "paxos_ray.cli"
    subprocess.run(
        [*cluster.inside(HEAD), *program, *words.split(), "--shared", "orders.models"],
        env=cluster.environment | {"DATABASE_FILE": str(database)},
        check=True,
    )


def assert_confined(gateways):
    connect = f"import socket; socket.create_connection(({address(HEAD)!r}, {PORT}), 1)"
    assert gateways.start("-c", connect, inside=gateways.outside).wait(SOON_S) == 1
    assert "timed out" in gateways.output


# httpcore leaves a Unix socket open if it cannot connect, as while gunicorn restarts.
@pytest.mark.filterwarnings("ignore:unclosed <socket.socket fd=:ResourceWarning")
def test_no_start_is_lost_and_no_step_repeats(nodes, tmp_path, tmp_path_factory):
    chance = random.Random(SEED)
    faults = chance.sample(list(itertools.islice(itertools.cycle(KINDS), FAULTS)), FAULTS)
    database = tmp_path / "db.sqlite3"
    project = create_project(tmp_path, "shop", 0, SETTINGS, database)
    views = tmp_path / "orders/views.py"
    setting = "storage=settings.ISLAND_FOLDER", 'address=os.environ["SHOP_ADDRESS"]'
    views.write_text(f"import os\n{views.read_text().replace(*setting)}")
    (tmp_path / "gunicorn.conf.py").unlink()
    with NodeGateways(nodes, "shop", tmp_path_factory.mktemp("gateways")) as gateways:
        assert_confined(gateways)
        deploy(nodes, tmp_path, database)
        for machine in MACHINES:
            gateways.start_gateway(machine)
        variables = project.variables | gateways.variables | {"DATABASE_FILE": str(database)}
        with Site(project, f"unix:{gateways.folder}/web", variables, gateways.outside) as site:
            drill = Drill(nodes, gateways, site)
            with site.under_load():
                for fault in faults:
                    site.await_orders(chance.randint(8, 50))
                    KINDS[fault](drill)
                site.await_orders(8)
        gc.collect()  # while those warnings are ignored
        reader = gateways.start(
            *("-c", RESULTS, *map(str, site.acknowledged)),
            inside=gateways.outside,
            env=nodes.environment | gateways.variables,
            stdout=subprocess.PIPE,
            text=True,
        )
        results = Counter(reader.communicate(timeout=5 * SOON_S)[0].splitlines())
    assert results == {"paid": len(site.acknowledged)}
    assert site.errors == []
    with closing(sqlite3.connect(database)) as connection:
        attempts = Counter(connection.execute("SELECT number, step FROM orders_attempt"))
    assert {(number, "mail") for number in site.acknowledged} <= attempts.keys()
    assert [step for step, count in attempts.items() if count > 1] == []
    sys.stdout.write(f"{FAULTS} faults, {results}\n")
