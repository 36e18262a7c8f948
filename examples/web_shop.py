"""A Ray Serve web shop that never oversells, even when a replica and the leader are killed.

    pip install 'ray[serve]'
    python examples/web_shop.py

Each request carries an order ID, so a client that gets no response can safely retry. The stock is a
replicated map. Each customer's cart is a durable actor, and its host is killed too.
"""

import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import timedelta
from socket import socket
from typing import Any
from urllib.error import URLError
from urllib.request import urlopen

import ray
from ray import serve

import paxos_ray

ROPES, ORDERS, CLICKS = 50, 60, 40


class Cart:
    """One customer's shopping cart."""

    def __init__(self) -> None:
        self.articles: list[str] = []

    def add(self, article: str) -> int:
        """Add an item and return the item count. A cart expires a day after its last addition."""
        self.articles.append(article)
        paxos_ray.context().after(timedelta(days=1), self._expire, name="idle")
        return len(self.articles)

    @paxos_ray.query
    def size(self) -> int:
        """Return the number of items."""
        return len(self.articles)

    def _expire(self) -> None:
        paxos_ray.context().delete()


@serve.deployment(num_replicas=2, ray_actor_options={"num_cpus": 0})
class Shop:
    """Sells ropes. All replicas share the stock and the carts."""

    def __init__(self) -> None:
        island = paxos_ray.attach("web shop")
        self.stock, self.carts = island.map("stock"), island.actors("carts")

    async def __call__(self, request: Any) -> int | bool:
        """Serve `/cart` and `/buy`."""
        handler = self.choose if request.url.path == "/cart" else self.sell
        return await handler(**request.query_params)

    async def choose(self, customer: str, article: str, click: str) -> int:
        """Add an item to a cart, once per click."""
        add = self.carts[customer].add.options(idempotency_key=click)
        return await add.remote(article)

    async def sell(self, order: str) -> bool:
        """Place an order and return whether the customer gets a rope."""
        order = f"order/{order}"
        sold = await self.stock.transaction.submit(
            [(order, "exists", "==", False), ("ropes", "value", "!=", 0)],
            [("increment", "ropes", -1), ("put", order, "one rope")],
            [("contains", order)],
        )
        now, answers = await sold
        return now or answers[0]


def get(path: str) -> bytes:
    """Retry a request until it succeeds."""
    while True:
        try:
            with urlopen(f"http://127.0.0.1:{port}{path}", timeout=30) as answer:
                return bytes(answer.read())
        except URLError, OSError:
            pass


def buy(order: int) -> bool:
    """Order a rope."""
    return get(f"/buy?order={order}") == b"true"


def kill_a_replica() -> None:
    """Kill one Serve replica. Serve starts a replacement."""
    names = ray.util.list_named_actors(all_namespaces=True)
    name = next(each["name"] for each in names if "#Shop#" in each["name"])
    ray.kill(ray.get_actor(name, "serve"), no_restart=False)


with closing(socket()) as free:
    free.bind(("127.0.0.1", 0))
    port = free.getsockname()[1]

ray.init(include_dashboard=False)
island = paxos_ray.launch("web shop", citizens=3, progress=False)
island.map("stock").put("ropes", ROPES)
carts = island.actors("carts", Cart)
serve.start(http_options={"host": "127.0.0.1", "port": port})
serve.run(Shop.bind())

with ThreadPoolExecutor(4) as customers:
    answers = [customers.submit(buy, order) for order in range(ORDERS)]
    answers[9].result()
    kill_a_replica()
    answers[19].result()
    leader = island.status().leader_pid
    assert leader is not None
    os.kill(leader, signal.SIGKILL)
    sold = sum(answer.result() for answer in answers)

stock = island.map("stock")
print(f"{ORDERS} orders, {ROPES} ropes: {sold} sold, {stock.get('ropes')} left")
print(f"all orders sent again: still {sum(map(buy, range(ORDERS)))} sold")

clicks = [f"/cart?customer={click % 4}&article=sail&click={click}" for click in range(CLICKS)]
for number, path in enumerate(clicks * 2):
    if number == CLICKS // 2:
        os.kill(carts.status().hosts[0].pid, signal.SIGKILL)
    get(path)
articles = sum(carts[customer].size() for customer in carts)
print(f"{CLICKS} clicks, each sent twice: {len(carts)} carts with {articles} articles")
serve.shutdown()
island.shutdown()
