"""`async` methods that share the loop of the steps, and those that should."""

import asyncio
import json
import re
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from paxos_ray import NestedCall, OperationFailed, TurnCancelled
from paxos_ray.durable.runtime import actor_loops
from tests.support.soon import SOON_S, until

CUSTOMERS = """
    import asyncio, threading
    import httpx
    import paxos_ray
    from paxos_ray import context, step

    client = httpx.AsyncClient(base_url="URL", trust_env=False)
    lock = asyncio.Lock()
    gate = threading.Event()
    events = []
    tasks = []

    async def post(body):
        return (await client.post("/", json=body)).status_code

    async def linger(name, actor=None):
        try:
            while not gate.is_set():
                await asyncio.sleep(0.001)
            events.append(f"{name} ended")
        except asyncio.CancelledError:
            events.append(f"{name} cancelled")
            raise

    MARK
    class Customer:
        count = 0

        async def notify(self, number):
            await post([context().key, number])
            self.count += 1

        async def with_lock(self):
            events.append("attempt")
            async with lock:
                await linger("holder")

        async def leave_tasks(self):
            tasks.append(asyncio.create_task(linger("own", self)))
            tasks.append(asyncio.create_task(linger("other")))
            await asyncio.sleep(0)

        async def wait(self):
            self.count += 1
            events.append("waiting")
            await linger("method")

        async def block(self):
            events.append("blocking")
            gate.wait()

        async def ask(self, key, is_plain):
            other = context().actors[key].read
            return other() if is_plain else await other.remote()

        async def exit(self):
            raise SystemExit(3)

        @paxos_ray.query
        async def read(self):
            return self.count

        @paxos_ray.workflow
        async def welcome(self):
            return await step(post, ["welcome", 0])

        @paxos_ray.workflow
        async def hang(self):
            await step(self.wait)
"""

SHARED = "@paxos_ray.hosted(shared_loop=True)"


@pytest.fixture
def server():
    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"  # so that the client keeps its connections
        disable_nagle_algorithm = True

        def do_POST(self):
            server.posts.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response(204)
            self.end_headers()

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.posts = []
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def deploy(island, project, server):
    modules = []

    def deploy(mark=SHARED, **options):
        text = CUSTOMERS.replace("URL", f"http://127.0.0.1:{server.server_port}")
        module = project.release({"shop/orders.py": text.replace("MARK", mark)})
        modules.append(module)
        return module, island.actors("customers", module.Customer, source=True, **options)

    yield deploy
    for module in modules:
        module.gate.set()
        closing = module.client.aclose()
        asyncio.run_coroutine_threadsafe(closing, actor_loops.process_loop()).result()


def test_methods_and_steps_share_a_global_client(island, deploy, server):
    _, customers = deploy()
    sent = [[key, number] for key in "abcd" for number in range(5)]
    for key, number in sent:
        customers[key].notify.send(number)
    island.advance(0)
    assert sorted(server.posts) == sent
    assert [customers[key].read() for key in "abcd"] == [5] * 4
    island.kill_hosts()  # the client of a test island outlives its hosts
    assert customers["a"].welcome() == 204
    customers["a"].notify(5)
    assert len(server.posts) == 22


def test_the_error_of_a_foreign_loop_names_the_option_and_fails_its_message(island, deploy):
    module, customers = deploy(mark="", hosts=1)
    for key in "abc":  # the first has the lock, and the second binds it to its loop
        customers[key].with_lock.send()
    (dead,) = until(customers.dead)
    assert dead.attempts == 1
    assert "@paxos_ray.hosted(shared_loop=True)" in dead.error
    assert module.events.count("attempt") == 3


@pytest.mark.parametrize("mark", ["", "@paxos_ray.hosted(shared_loop=False)", SHARED])
def test_a_deployment_from_source_warns_until_it_has_chosen(deploy, caplog, mark):
    deploy(mark)
    assert ["hosted(shared_loop=True)" in each for each in caplog.messages] == [True] * (not mark)


def test_workflows_and_their_private_parts_need_no_choice(island, project, caplog):
    text = """
        import paxos_ray

        class Order:
            @paxos_ray.workflow
            async def place(self):
                await self._pay()

            async def _pay(self):
                pass
    """
    island.actors("orders", project.release({"shop/orders.py": text}).Order, source=True)
    assert caplog.messages == []


def test_only_a_task_that_holds_the_actor_stops_with_its_turn(deploy, caplog):
    module, customers = deploy()
    customers["a"].leave_tasks()
    assert module.events == ["own cancelled"]
    assert "leave_tasks returned before one of its asyncio tasks" in caplog.text
    module.gate.set()
    until(lambda: module.events == ["own cancelled", "other ended"])


def test_a_turn_in_the_shared_loop_can_be_seen_and_cancelled(deploy):
    module, customers = deploy()
    call = customers["a"].wait.remote()
    until(lambda: module.events)
    assert customers["b"].read() == 0
    until(lambda: (turn := customers.inspect("a").running) and "in linger" in turn.line)
    assert customers.cancel("a")
    with pytest.raises(TurnCancelled):
        call.result(SOON_S)
    until(lambda: "method cancelled" in module.events)
    assert customers["a"].read() == 0


def test_a_hosts_steps_stop_with_it(island, deploy):
    module, customers = deploy()
    customers["a"].hang.start()
    until(lambda: module.events)
    island.kill_hosts()
    until(lambda: sorted(module.events) == ["method cancelled", "waiting", "waiting"])


def test_a_plain_call_cannot_block_the_loop_that_it_needs(deploy):
    _, customers = deploy()
    with pytest.raises(NestedCall, match=r"await handle\.read\.remote"):
        customers["a"].ask("b", is_plain=True)
    assert "b" not in customers
    assert customers["a"].ask("b", is_plain=False) == 0


def test_an_exit_fails_only_its_call(deploy):
    _, customers = deploy()
    with pytest.raises(OperationFailed, match="cannot exit"):
        customers["a"].exit()
    assert customers["a"].read() == 0


def test_an_alarm_names_the_line_that_blocks_the_loop(deploy, monkeypatch, caplog):
    monkeypatch.setattr(actor_loops, "BLOCKED_S", 0.02)
    module, customers = deploy()
    call = customers["a"].block.remote()
    until(lambda: re.search(r"has been blocked .*, at orders.py:\d+ in block", caplog.text))
    module.gate.set()
    call.result(SOON_S)
