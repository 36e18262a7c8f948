"""A user's durable actor."""

import dataclasses
from datetime import timedelta

import paxos_ray


@dataclasses.dataclass
class Article:
    name: str


class Cart:
    def __init__(self, currency):
        self.currency, self.articles, self.friend = currency, [], None

    @paxos_ray.transient
    def prices(self):
        return {"rope": 3, "tar": 4}

    async def add(self, name):
        self.articles.append(Article(name))
        paxos_ray.context().after(timedelta(days=1), self._expire, name="idle")
        return len(self.articles)

    def befriend(self, cart):
        self.friend = cart

    def give(self, name):
        self.friend.add.send(name)

    def pay(self, article):
        raise PermissionError(article.name)

    @paxos_ray.query
    def total(self):
        return sum(self.prices[each.name] for each in self.articles), self.currency

    def _expire(self):
        paxos_ray.context().delete()


def shout(cart):
    cart.currency = cart.currency.upper() + "!"
