"""Django's connections in hosts, with a real PostgreSQL."""

import subprocess
import sys
from textwrap import dedent

import pytest

from tests.support.soon import SOON_S

pytest.importorskip("django")
pytest.importorskip("psycopg")

pytestmark = pytest.mark.slow

APPLICATION = """
    import asyncio, os
    import django
    from asgiref.sync import sync_to_async
    from django.conf import settings
    from django.db import connection
    import paxos_ray
    from paxos_ray import step

    database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "postgres"}
    settings.configure(DATABASES={"default": {**database, "HOST": "127.0.0.1", **SETTINGS}})
    django.setup()

    def backend():
        with connection.cursor() as cursor:
            cursor.execute("select pg_backend_pid()")
            return cursor.fetchone()[0]

    async def as_the_orm_does():
        return await sync_to_async(backend)()

    async def in_thread():
        return await asyncio.to_thread(backend)

    class Order:
        def plain(self):
            return backend()

        async def coroutine(self):
            return await as_the_orm_does()

        async def threaded(self):
            return await in_thread()

        @paxos_ray.workflow
        async def plain_step(self):
            return await step(backend)

        @paxos_ray.workflow
        async def coroutine_step(self):
            return await step(as_the_orm_does)

        @paxos_ray.workflow
        async def threaded_step(self):
            return await step(in_thread)
"""

# Django can be set up only once in a process.
PROGRAM = """
    import sys
    import paxos_ray.testing
    from shop import Order

    with paxos_ray.testing.island() as island:
        order = island.actors("orders", Order, source=True, hosts=1)[1]
        for line in sys.stdin:
            try:
                print(getattr(order, line.strip())(), flush=True)
            except Exception as error:
                print(type(error).__name__, flush=True)
"""

METHODS = "plain", "coroutine", "threaded", "plain_step", "coroutine_step", "threaded_step"


@pytest.mark.parametrize("settings", [{}, {"CONN_MAX_AGE": None, "CONN_HEALTH_CHECKS": True}])
def test_no_call_fails_after_a_restart_of_the_database(postgres, tmp_path, settings):
    text = APPLICATION.replace("SETTINGS", repr({**settings, "PORT": postgres.port}))
    (tmp_path / "shop.py").write_text(dedent(text))
    command = [sys.executable, "-c", dedent(PROGRAM)]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, cwd=tmp_path, **pipes) as program:

        def call(method):
            print(method, file=program.stdin, flush=True)
            return program.stdout.readline().strip()

        for method in METHODS:
            assert all(call(method).isdigit() for _ in range(5)), method
            postgres.restart()
            backends = [call(method) for _ in range(20)]
            assert all(map(str.isdigit, backends)), (method, backends)
            is_kept = bool(settings) or method.startswith("coroutine")
            assert (len(set(backends)) < len(backends)) == is_kept, (method, backends)
        program.stdin.close()
        assert program.wait(SOON_S) == 0
