"""Real hosts and detached steps import an application, whatever its modules do."""

import os
import signal

import pytest

import paxos_ray
from paxos_ray import InvalidClass
from tests.durable.source.projects import project  # noqa: F401 - a fixture
from tests.support.soon import SOON_S, until

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")]

ISLAND = "source-imports"

ORDERS = """
import asyncio, os, signal, sys, time
import paxos_ray, ray

class Order:
    def pid(self):
        return os.getpid()

    @paxos_ray.workflow
    async def train(self):
        return await paxos_ray.step.options(detached=True, attempts=1, timeout_s=4)(abs, -1)

if os.getpid() != {pid}:
    {top}
"""


@pytest.fixture(scope="module")
def island(cluster):
    island = paxos_ray.launch(ISLAND, 1, parliament_floor=1)
    yield island
    island.shutdown()


@pytest.fixture
def release(island, project):  # noqa: F811
    def release(name, top):
        cls = project.release({"shop/orders.py": ORDERS.format(pid=os.getpid(), top=top)}).Order
        return island.actors(name, cls, source=True, hosts=1)

    return release


@pytest.mark.parametrize(
    ("top", "error"),
    [
        ("1 / 0", r'File "shop/orders.py", line 14.*ZeroDivisionError'),
        ("sys.exit(3)", "SystemExit"),
        ("os._exit(3)", "keeps ending while it starts"),
        ("signal.signal(signal.SIGTERM, print)", "cannot have signal handlers"),
        ("ray.init()", "ray.init twice.*line 14"),
        ("paxos_ray.launch('other', 1)", "line 14 of the module shop.orders calls launch"),
        (f"paxos_ray.attach({ISLAND!r}).actors('other', Order)", "calls island.actors"),
    ],
)
def test_the_earlier_code_continues_after_a_failed_import(release, top, error):
    orders = release("orders", "asyncio.get_event_loop().run_until_complete(asyncio.sleep(0))")
    pid = orders["a"].pid()
    with pytest.raises(InvalidClass, match=f"(?s){error}.*The previous version keeps running"):
        release("orders", top)
    assert orders["a"].pid() == pid


def test_hosts_and_detached_steps_wait_for_their_import(release, tmp_path):
    script = tmp_path / "script"
    script.write_text("")
    orders = release("waiting", f"exec(open({str(script)!r}).read())")
    pid = orders["a"].pid()

    script.write_text("raise OSError('the database is down')")
    run = orders["a"].train.start()
    until(lambda: "the database is down" in str(orders.status().alarms))
    script.write_text("time.sleep(5)")  # longer than the step may take
    assert run.result(SOON_S) == 1

    script.write_text("raise OSError('a variable is missing')")
    os.kill(pid, signal.SIGKILL)
    until(lambda: "a variable is missing" in str(orders.status().error))
    call = orders["a"].pid.remote()
    script.write_text("")
    assert call.result(SOON_S) != pid
    until(lambda: orders.status().error is None)
