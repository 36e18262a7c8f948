"""Hosts do not call Ray's shutdown hook, so a deployment warns about it."""

import pytest

pytestmark = pytest.mark.slow

ORDERS = """
class Worker:
    def __ray_shutdown__(self):
        self.process.kill()

class Order(Worker):
    def place(self):
        pass
"""


@pytest.mark.parametrize("source", [False, True])
def test_a_deployment_warns_about_ray_shutdown(paxos_island, project, caplog, source):
    shop = project.release({"shop/orders.py": ORDERS})
    paxos_island.actors("orders", shop.Order, source=source, hosts=1)
    assert "`Order.__ray_shutdown__` is never called" in caplog.text
