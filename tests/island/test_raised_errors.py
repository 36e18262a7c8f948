"""Programs and their Ray tasks can catch what methods raise."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import paxos_ray

pytestmark = pytest.mark.slow

SHOP = '''
import sys

import ray

import paxos_ray


class OutOfStock(Exception):
    def __init__(self, article, left):
        super().__init__(f"only {left} {article} left")
        self.article, self.left = article, left


@paxos_ray.replicated
class Shop:
    def sell(self, article):
        raise OutOfStock(article, 1)

    def count(self, number):
        raise ValueError("not", number)


@ray.remote(max_retries=0)
def sell(shop, lets_through):
    """In a worker, whose `__main__` is not this file."""
    try:
        shop.sell("rope")
    except OutOfStock as error:
        assert (error.left, str(error)) == (1, "only 1 rope left")
        if lets_through:
            raise
    return "caught"


@ray.remote(max_retries=0)
def count(shop):
    shop.count(1)


def caught(kind, call):
    try:
        call()
    except kind as error:
        return error
    raise AssertionError(kind)


name, role = sys.argv[1:]
ray.init(logging_level="ERROR", log_to_driver=False)
island = paxos_ray.attach(name)
shop = island.deploy("shop", Shop) if role == "deploys" else island.get("shop", Shop)
for kind in (OutOfStock, paxos_ray.OperationFailed):
    error = caught(kind, lambda: shop.sell("rope"))
    assert (error.left, str(error)) == (1, "only 1 rope left")
    error = caught(kind, lambda: ray.get(sell.remote(shop, lets_through=True)))
    assert (error.left, error.cause.left) == (1, 1)
assert ray.get(sell.remote(shop, lets_through=False)) == "caught"
error = caught(ValueError, lambda: shop.count(1))
assert (type(error), error.args) == (ValueError, ("not", 1))
assert caught(ValueError, lambda: ray.get(count.remote(shop))).cause.args == ("not", 1)
print("all caught")
'''


@pytest.mark.usefixtures("diverted_notices")
def test_programs_and_their_tasks_catch_what_a_method_raises(
    cluster: str, name: str, tmp_path: Path
) -> None:
    """The second program gets the object without having deployed its class."""
    (tmp_path / "shop.py").write_text(SHOP)
    paxos_ray.launch(name, audit_s=0)
    for role in ("deploys", "finds"):
        ran = subprocess.run(
            [sys.executable, tmp_path / "shop.py", name, role],
            env={**os.environ, "RAY_ADDRESS": cluster},
            capture_output=True,
            text=True,
            check=False,
        )
        assert ran.stdout.endswith("all caught\n"), (role, ran.stdout, ran.stderr)
