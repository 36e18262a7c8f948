"""The Django guide works as written, with a worker and then on Ray."""

import sqlite3
from contextlib import closing

import pytest

import paxos_ray
from tests.libraries.django_project import ON_RAY, REQUESTS, SERVE, TEST, DjangoProject
from tests.support.guide_project import reserved_port

pytest.importorskip("django")
pytest.importorskip("gunicorn")

pytestmark = pytest.mark.slow


def test_an_open_order_survives_the_tests_and_the_move_to_ray(cluster, name, tmp_path):
    def payments():
        with closing(sqlite3.connect(tmp_path / "db.sqlite3")) as connection:
            return connection.execute("SELECT cents FROM orders_payment").fetchall()

    place, confirm = REQUESTS
    with reserved_port() as port:
        project = DjangoProject(tmp_path, name, port)
        with project.serving(SERVE, workers=4):
            project.request([place])
            project.run(TEST)  # confirms an order with the same number
        assert payments() == []
        project.variables["RAY_ADDRESS"] = cluster
        with project.serving(ON_RAY, workers=4):
            project.request([confirm])
    paxos_ray.attach(name).shutdown()
    assert payments() == [(250,)]
