"""Random calls of objects, which depend on what a customer knows."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Any

from paxos_ray.simulation.workloads.bank import ACCOUNTS, CLASSES, EACH, PLAIN
from paxos_ray.simulation.workloads.models import BANK, READS, Refusal
from paxos_ray.simulation.workloads.models.queue import KEPT_FROM

Call = tuple[str, tuple[Any, ...]]
"""A method and its arguments, all hashable."""

KEYS = ("a", "b", "c")
PERMITS = 3
PARTIES = 2
LIMIT = 6
MOST_NUMBERS = 3
"""A customer remembers this many numbers of an object, the latest ones."""


_ASKS = ("acquire", "share", "campaign", "arrive", "take", "claim")
"""Methods whose result has a new number in its second place."""

_ENDS = (
    *("release", "resign", "acknowledge", "leave", "settle"),
    *("retry", "bury", "answer", "untake"),
)
"""Methods after which a number is used up."""

_OVER = (("cancel", "cancelled"), ("confirm", "cancelled"), ("collect", ("gone", None)))
"""The same of results of other methods."""


_LATE = {kind: frozenset[str]() for kind in READS}
_LATE |= {"queue": frozenset(("dead", "outcome")), "lock": frozenset(("holders",))}
"""The queries that only islands with the highest feature level know."""


@dataclass(slots=True)
class ClientKnowledge:
    """What the customer `who` knows about an object, which may be outdated."""

    who: str
    timeout: int
    random: Random
    numbers: list[int] = field(default_factory=list)
    versions: dict[str, int] = field(default_factory=dict)
    asked: int = 0
    newest: bool = False  # whether the island has the highest feature level

    def learn(self, method: str, arguments: tuple[Any, ...], result: Any) -> None:
        """Remember the result of a call."""
        if isinstance(result, Refusal):
            if result.error == "UnknownObject":
                self.versions[BANK] = 0
            return
        if method == "deploy":
            self.versions[BANK] = 1
        elif method == "earmark":
            self.numbers = [*self.numbers, result[0]][-MOST_NUMBERS:]
        elif method in _ASKS and result[1] is not None:
            self.numbers = [*self.numbers, result[1]][-MOST_NUMBERS:]
        elif method in ("request", "request_kept"):
            self.numbers = [*self.numbers, result][-MOST_NUMBERS:]
        elif method in _ENDS or (method, result) in _OVER:
            self.numbers = [number for number in self.numbers if number != arguments[0]]
        elif method in ("put", "put_if_absent", "put_if_version") and type(result) is int:
            self.versions[str(arguments[0])] = result

    def forget(self) -> None:
        """Forget all numbers, because the session has expired."""
        self.numbers.clear()

    def number(self) -> int:
        """A number that was given to the customer, mostly the first; sometimes another one."""
        if self.numbers and self.random.random() < 0.95:
            return self.numbers[0] if self.flag(0.7) else self.random.choice(self.numbers)
        return self.random.randrange(1, 6)

    def lease(self) -> int | None:
        """A lease or a time to live in ms, mostly None."""
        return self.random.choice((None, None, self.timeout, 4 * self.timeout))

    def flag(self, likely: float) -> bool:
        """True with this probability."""
        return self.random.random() < likely


def setup_calls(kind: str) -> list[Call]:
    """The calls that each customer makes before it uses an object."""
    if kind == BANK:
        return [("deploy", (min(CLASSES), ACCOUNTS, EACH))]
    if kind == "semaphore":
        return [("configure", (PERMITS,))]
    return [("configure", (LIMIT,))] if kind == "queue" else []


def random_write(kind: str, known: ClientKnowledge) -> Call:
    """A random call that may change the object."""
    known.asked += 1
    return _CHOICES[kind](known)


def random_query(kind: str, known: ClientKnowledge) -> Call:
    """A random query."""
    reads = READS[kind] if known.newest else READS[kind] - _LATE[kind]
    method = known.random.choice(sorted(reads))
    if kind == "map":
        key = known.random.choice(KEYS)
        arguments: dict[str, tuple[Any, ...]] = {
            "range": (),
            "revision": (),
            "prefix": ("", 2),
            "count": ("b",),
        }
        return method, arguments.get(method, (key,))
    if method == "get":
        return method, (known.random.randrange(-3, 3),)
    if method == "contains":
        return method, (known.random.randrange(6),)
    if method == "outcome" and known.flag(0.7):  # any customer can ask for a kept result
        return method, (KEPT_FROM + known.random.randrange(1, 6),)
    if method in ("state", "item", "outcome"):
        return method, (int(known.number()),)  # a handle's `item` refuses the type of tickets
    return method, ()


def untimed(method: str, result: Any) -> Any:
    """The result without times: the model of a history does not know them."""
    if isinstance(result, Refusal) or result is None:
        return result
    without: dict[str, Callable[[Any], Any]] = {
        "renew": lambda _: None,
        "holder": lambda told: (*told[:2], None, *told[3:]),
        "leader": lambda told: (*told[:2], None, *told[3:]),
        "earmark": lambda told: (*told[:2], None),
        "entry": lambda told: (*told[:3], None, *told[4:]),
        "holders": lambda told: [(*each[:3], None, *each[4:]) for each in told],
        "deliveries": lambda told: [(*each[:2], None, *each[3:]) for each in told],
    }
    return without[method](result) if method in without else result


def _bank(known: ClientKnowledge) -> Call:
    pick = known.random.choice
    if not known.versions.get(BANK, 1) or known.flag(0.02):
        return "deploy", (pick(sorted(CLASSES) if known.newest else PLAIN), ACCOUNTS, EACH)
    if known.flag(0.04):
        return "retire", ()
    if known.newest and known.flag(0.3):
        present, successor = pick(sorted(CLASSES)), pick(sorted(CLASSES))
        migration = pick(("", "collect", "collect")) if successor in PLAIN else "time"
        return "upgrade", (present, successor, migration)
    if known.numbers and known.flag(0.4):
        return "settle", (known.number(), pick(ACCOUNTS))
    source, target = known.random.sample(ACCOUNTS, 2)
    amount = pick((1, 2, 4))
    return pick(
        (
            ("transfer", (source, target, amount)),
            ("earmark", (source, amount, known.lease())),
            ("raffle", (amount,)),
        )
    )


def _line(ask: Call, known: ClientKnowledge, others: tuple[str, ...]) -> Call:
    """Ask for something new, or use what was given before."""
    if not known.numbers or known.flag(0.3 / len(known.numbers)):
        return ask
    method = known.random.choice(others)
    number = known.number()
    return method, (number, known.lease()) if method == "renew" else (number,)


def _lock(known: ClientKnowledge) -> Call:
    ask = "acquire", (known.lease(), known.flag(0.8), known.who)
    if known.newest and known.flag(0.5):
        ask = "share", ask[1]
    return _line(ask, known, ("release", "release", "release", "cancel", "renew", "revoke"))


def _semaphore(known: ClientKnowledge) -> Call:
    if known.flag(0.03):
        return "resize", (known.random.choice((2, PERMITS, PERMITS + 1)),)
    permits = known.random.choice((1, 1, 2))
    ask = "acquire", (permits, known.lease(), known.flag(0.8), known.who)
    return _line(ask, known, ("release", "release", "release", "cancel", "renew", "revoke"))


def _election(known: ClientKnowledge) -> Call:
    ask = "campaign", (known.who, known.lease())
    if known.numbers and known.flag(0.2):
        return "proclaim", (known.number(), f"{known.who} {known.asked}")
    return _line(ask, known, ("resign", "resign", "cancel", "renew"))


def _barrier(known: ClientKnowledge) -> Call:
    if known.flag(0.1):
        return known.random.choice(("hold", "lift")), ()
    parties = PARTIES if known.flag(0.95) else PARTIES + 1
    return _line(("arrive", (parties, known.flag(0.5), known.who)), known, ("leave", "cancel"))


def _job(known: ClientKnowledge) -> Call:
    """A call that only the newest queues know."""
    number, later = known.number(), known.lease()
    what = f"{known.who} {known.asked}"
    return known.random.choice(
        (
            ("put_many", ((what, f"{what} too"), 0, later)),
            *3 * (("request", (what, 0, later)),),
            *3 * (("request_kept", (what, 0, None, 4 * known.timeout)),),
            *4 * (("claim", (later, True)),),
            ("confirm", (number,)),
            ("remove", (known.random.randrange(1, 12),)),
            ("limit_attempts", (known.random.choice((None, 1, 2)),)),
            ("revive", ()),
            ("retry", (number, later, known.random.choice((None, 1)), what)),
            ("bury", (number, what)),
            *6 * (("answer", (number, what)),),
            *6 * (("collect", (number, known.flag(0.2))),),
        )
    )


def _queue(known: ClientKnowledge) -> Call:
    if known.newest and known.flag(0.6):
        return _job(known)
    if known.flag(0.45):
        return "put", (f"{known.who} {known.asked}", known.random.choice((0, 0, 1, -1)))
    ask = "take", (known.lease(), known.flag(0.7))
    acts = ("acknowledge", "acknowledge", "acknowledge", "release", "cancel", "renew")
    return _line(ask, known, acts)


def _sequence(known: ClientKnowledge) -> Call:
    if known.flag(0.05):
        return "advance", (known.random.randrange(60),)
    return "reserve", (known.random.choice((1, 1, 2, 10)),)


def _list(known: ClientKnowledge) -> Call:
    pick, what = known.random.choice, f"{known.who} {known.asked}"
    return pick(
        (
            *3 * (("append", (what,)), ("appendleft", (what,)), ("pop", ()), ("popleft", ())),
            ("extend", ((what, f"{what} too"),)),
            *2 * (("set", (pick((0, 1, -1)), what)),),
            ("trim", (pick((0, 1)), pick((None, 2, -1)))),
            ("clear", ()),
        )
    )


def _set(known: ClientKnowledge) -> Call:
    one, other = known.random.randrange(6), known.random.randrange(6)
    return known.random.choice(
        (
            *4 * (("add", (one,)), ("remove", (one,))),
            ("add_many", ((one, other),)),
            ("remove_many", ((one, other),)),
            ("clear", ()),
        )
    )


def _map(known: ClientKnowledge) -> Call:
    pick = known.random.choice
    key, value, other = pick(KEYS), pick((1, 2, 3)), pick(KEYS)
    version = known.versions.get(key, 0)
    more = (known.lease(), known.flag(0.2)) if known.flag(0.3) else ()
    return pick(
        (
            ("put", (key, value, *more)),
            ("put", (key, value, *more)),
            ("put_if_absent", (key, value, *more)),
            ("put_if_version", (key, version, value, *more)),
            ("compare_and_set", (key, pick((1, 2, 3)), value)),
            ("increment", (key, pick((1, 2)))),
            ("delete", (key,)),
            ("delete_prefix", (key,)),
            ("touch", (key, known.lease())),
            (
                "transaction",
                (
                    ((key, "version", pick(("==", "<=")), version), (other, "exists", "==", True)),
                    (("increment", other, -1), ("increment", key)),
                    (("get", key), ("put_if_absent", other, value)),
                ),
            ),
        )
    )


_CHOICES: dict[str, Callable[[ClientKnowledge], Call]] = {
    "bank": _bank,
    "barrier": _barrier,
    "election": _election,
    "list": _list,
    "lock": _lock,
    "map": _map,
    "queue": _queue,
    "semaphore": _semaphore,
    "sequence": _sequence,
    "set": _set,
}
