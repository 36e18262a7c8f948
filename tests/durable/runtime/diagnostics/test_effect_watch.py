"""Effects in the method of a workflow: a test island fails the run, and a host warns."""

import logging
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import pytest
import ray
import requests
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor, SpanExporter

from paxos_ray import InvalidClass, NotDeterministic, check_runs, testing
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors, reaches
from tests.support.soon import SOON_S

pytestmark = ignores_unheard_errors

BODY = """
import bank, http.client, os, socket, subprocess, sys
{}
await context().receive("go")
"""

EFFECTS = {
    "new connection": "c = http.client.HTTPConnection(*bank.address); c.connect(); c.close()",
    "pooled connection": "bank.session.post(bank.url)",
    "after a step": "await step(note, 1); bank.session.post(bank.url)",
    "after a large import": "import large; bank.session.post(bank.url)",
    "in a span": "bank.tracer.start_as_current_span('pay')(bank.session.post)(bank.url)",
    "TLS": """
import contextlib, ssl
near, far = socket.socketpair()
near.setblocking(False)
wrap = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_socket
with far, wrap(near, do_handshake_on_connect=False, server_hostname="bank") as secured:
    with contextlib.suppress(ssl.SSLWantReadError): secured.sendall(b"refund")""",
    "subprocess": "subprocess.run(['true'])",
    "shell": "os.system('true')",
}
HARMLESS = {
    "step": "await step(lambda: bank.session.post(bank.url).ok)",
    "logging": "bank.log.warning('paid')",
    "tracing": "bank.tracer.start_span('pay').end()",
    "import": "import calling; del sys.modules['calling']",
    "metrics": "with socket.socket(type=socket.SOCK_DGRAM) as s: s.sendto(b'n:1|c', bank.address)",
    "debugger": "eval('b.session.post(b.url)', {'__name__': 'pydevd', 'b': bank})",
    "guard": "if not context().is_replaying: bank.session.post(bank.url)",
    "messages": "count(); context().actors['b'].add.send(1)",
}

as_on_ray = pytest.mark.parametrize("island", [False], ids=["host"], indirect=True)


@pytest.fixture
def island(request):
    with testing.island(replay=getattr(request, "param", True)) as made:
        yield made
    outside.end_test()


class Teller(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        self.send_response_only(204)
        self.end_headers()


@pytest.fixture(autouse=True)
def bank(monkeypatch, tmp_path):
    """A module with an open connection to a server, and a logger and a tracer that use it."""
    (tmp_path / "calling.py").write_text("import bank; bank.session.post(bank.url)")
    (tmp_path / "large.py").write_text("for n in range(300_000): abs(n)")
    monkeypatch.syspath_prepend(tmp_path)
    with ThreadingHTTPServer(("127.0.0.1", 0), Teller) as server, requests.Session() as session:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        bank = SimpleNamespace(session=session, address=server.server_address)
        bank.url = f"http://127.0.0.1:{server.server_port}"
        session.trust_env = False
        session.post(bank.url)
        handler = logging.Handler()
        exporter = SpanExporter()
        handler.emit = exporter.export = lambda _: session.post(bank.url)
        bank.log = logging.getLogger("bank")
        monkeypatch.setattr(bank.log, "handlers", [handler])
        provider = TracerProvider(shutdown_on_exit=False)
        provider.add_span_processor(SimpleSpanProcessor(exporter))
        bank.tracer = provider.get_tracer("bank")
        monkeypatch.setitem(sys.modules, "bank", bank)
        yield bank
        server.shutdown()
    sys.modules.pop("large", None)


def warnings_in(caplog):
    return [each.message for each in caplog.records if "replay repeats" in each.message]


def complete(run):
    run.signal("go")
    return run.result(SOON_S)


@pytest.mark.parametrize("effect", EFFECTS)
def test_a_test_island_fails_the_run(start, effect):
    run = start(BODY.format("await context().receive('go')\n" + EFFECTS[effect] + "\nreturn"))
    with pytest.raises(NotDeterministic, match=r"Order.place \(.*line \d+\).*Make that a step"):
        complete(run)


def test_a_test_island_does_not_wait_for_the_run_to_finish(island, start):
    run = start(BODY.format(EFFECTS["pooled connection"]))
    island.advance(0)
    assert "uses the network in Session.post()" in str(run.status().error)


@as_on_ray
@pytest.mark.parametrize("effect", EFFECTS)
def test_a_host_warns(start, caplog, effect):
    run = start(BODY.format(EFFECTS[effect]))
    complete(run)
    (warning,) = warnings_in(caplog)
    assert f"the run {run.id!r} of orders['a']" in warning
    assert "Order.place (" in warning


@pytest.mark.parametrize("island", [True, False], ids=["test island", "host"], indirect=True)
@pytest.mark.parametrize("action", HARMLESS)
def test_harmless_actions_are_not_blamed(start, caplog, action):
    complete(start(BODY.format(HARMLESS[action])))
    assert not warnings_in(caplog)


@as_on_ray
def test_a_replay_shows_that_a_guard_is_for_something_else(island, start, caplog):
    run = start(BODY.format("if not context().is_replaying: pass\nos.system('true')"))
    reaches(run, "waiting")
    island.kill_hosts()
    complete(run)
    assert warnings_in(caplog)


@as_on_ray
def test_a_host_watches_only_the_first_runs(deploy):
    order = deploy("import sys; return sys.getprofile() is not None")["a"]
    assert [order.place() for _ in range(7)] == 5 * [True] + 2 * [False]


@as_on_ray
def test_a_host_stops_watching_a_method_that_computes_much(deploy):
    body = "import sys; [abs(n) for n in range(x)]; return sys.getprofile() is not None"
    order = deploy(body)["a"]
    assert [order.place(calls) for calls in (0, 300_000, 0)] == [True, False, False]


@as_on_ray
def test_a_host_leaves_the_profiler_of_a_user_alone(request, start):
    request.addfinalizer(lambda: threading.setprofile(None))
    threading.setprofile(slice)  # it takes any three arguments
    assert start("import sys; return sys.getprofile() is slice").result(SOON_S)


@pytest.mark.slow
@pytest.mark.parametrize("work", ["task", "cls", "actor.run"])
def test_work_on_ray_is_an_effect(cluster, start, bank, work):
    bank.task = ray.remote(num_cpus=0)(lambda: None)
    bank.cls = ray.remote(num_cpus=0)(type("Worker", (), {"run": lambda _: None}))
    bank.actor = bank.cls.remote()
    with pytest.raises(NotDeterministic, match="starts work on Ray"):
        start(f"import bank; bank.{work}.remote()").result(SOON_S)


@as_on_ray
def test_a_check_stops_before_it_repeats_an_effect(island, start, tmp_path):
    file = tmp_path / "refunds"
    reaches(start(BODY.format(f"os.system('echo paid >> {file}')")), "waiting")
    with pytest.raises(InvalidClass, match="starts a process"):
        check_runs(island.actors("orders"), sys.modules["orders"].Order)
    assert file.read_text() == "paid\n"


COLLECTING_RUN = """
import asyncio, gc
from paxos_ray import testing, workflow

class Job:
    @workflow
    async def work(self, size):
        values = [1, 2, 3, 4, bytes(size), await asyncio.sleep(0)]
        del values
        gc.collect()

with testing.island() as island:
    island.actors("jobs", Job)["a"].work(50_000_000)
"""


@pytest.mark.slow
def test_a_garbage_collection_does_not_crash_a_watched_run():
    subprocess.run([sys.executable, "-c", COLLECTING_RUN], check=True, timeout=120)
