"""Generates random object calls based on a client's earlier results."""

from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Any

from tests.simulator.workloads.bank import ACCOUNTS, CLASSES, EACH, PLAIN
from tests.simulator.workloads.models import BANK, READS, Refusal
from tests.simulator.workloads.models.queue import KEPT_FROM

Call = tuple[str, tuple[Any, ...]]
"""A method and its arguments, all hashable."""

KEYS = ("a", "b", "c")
PERMITS = 3
PARTIES = 2
LIMIT = 6
MAX_NUMBERS = 3
"""The number of grants, deliveries or tickets that a client remembers for each object."""


_GRANTING = ("acquire", "share", "campaign", "arrive", "take", "claim")
"""Methods whose result contains a new number as its second element."""

_RELEASING = (
    *("release", "resign", "acknowledge", "leave", "settle"),
    *("retry", "bury", "answer", "untake"),
)
"""Methods after which a number is used up."""

_RELEASING_RESULTS = (
    ("cancel", "cancelled"),
    ("confirm", "cancelled"),
    ("collect", ("gone", None)),
)
"""Other methods, each with a result after which a number is used up."""


_HIGHEST_LEVEL_QUERIES = {kind: frozenset[str]() for kind in READS}
_HIGHEST_LEVEL_QUERIES |= {"queue": frozenset(("dead", "outcome")), "lock": frozenset(("holders",))}
"""The queries that need the highest feature level."""


@dataclass(slots=True)
class ClientKnowledge:
    """The possibly stale numbers and versions that a client received from one object."""

    client: str
    timeout: int
    random: Random
    numbers: list[int] = field(default_factory=list)
    versions: dict[str, int] = field(default_factory=dict)
    calls_made: int = 0
    highest_level: bool = False  # whether the island has the highest feature level

    def learn(self, method: str, arguments: tuple[Any, ...], result: Any) -> None:
        """Remember the result of a call."""
        if isinstance(result, Refusal):
            if result.error == "UnknownObject":
                self.versions[BANK] = 0
            return
        if method == "deploy":
            self.versions[BANK] = 1
        elif method == "earmark":
            self.numbers = [*self.numbers, result[0]][-MAX_NUMBERS:]
        elif method in _GRANTING and result[1] is not None:
            self.numbers = [*self.numbers, result[1]][-MAX_NUMBERS:]
        elif method in ("request", "request_kept"):
            self.numbers = [*self.numbers, result][-MAX_NUMBERS:]
        elif method in _RELEASING or (method, result) in _RELEASING_RESULTS:
            self.numbers = [number for number in self.numbers if number != arguments[0]]
        elif method in ("put", "put_if_absent", "put_if_version") and type(result) is int:
            self.versions[str(arguments[0])] = result

    def forget(self) -> None:
        """Forget all numbers, because the session has ended."""
        self.numbers.clear()

    def number(self) -> int:
        """Pick a number: usually the first that the client received, sometimes another."""
        if self.numbers and self.random.random() < 0.95:
            return self.numbers[0] if self.chance(0.7) else self.random.choice(self.numbers)
        return self.random.randrange(1, 6)

    def lease(self) -> int | None:
        """Pick a lease or TTL in milliseconds. None is the most likely choice."""
        return self.random.choice((None, None, self.timeout, 4 * self.timeout))

    def chance(self, probability: float) -> bool:
        """Return True with the given probability."""
        return self.random.random() < probability


def setup_calls(kind: str) -> list[Call]:
    """Return the calls that each client makes before using an object."""
    if kind == BANK:
        return [("deploy", (min(CLASSES), ACCOUNTS, EACH))]
    if kind == "semaphore":
        return [("configure", (PERMITS,))]
    return [("configure", (LIMIT,))] if kind == "queue" else []


def random_write(kind: str, knowledge: ClientKnowledge) -> Call:
    """Return a random call that may modify the object."""
    knowledge.calls_made += 1
    return _CHOICES[kind](knowledge)


def random_query(kind: str, knowledge: ClientKnowledge) -> Call:
    """Return a random query."""
    reads = READS[kind] if knowledge.highest_level else READS[kind] - _HIGHEST_LEVEL_QUERIES[kind]
    method = knowledge.random.choice(sorted(reads))
    if kind == "map":
        key = knowledge.random.choice(KEYS)
        arguments: dict[str, tuple[Any, ...]] = {
            "range": (),
            "revision": (),
            "prefix": ("", 2),
            "count": ("b",),
        }
        return method, arguments.get(method, (key,))
    if method == "get":
        return method, (knowledge.random.randrange(-3, 3),)
    if method == "contains":
        return method, (knowledge.random.randrange(6),)
    if method == "outcome" and knowledge.chance(0.7):  # any client can ask for a kept result
        return method, (KEPT_FROM + knowledge.random.randrange(1, 6),)
    if method in ("state", "item", "outcome"):
        return method, (int(knowledge.number()),)  # a handle's `item` rejects the ticket type
    return method, ()


def untimed(method: str, result: Any) -> Any:
    """Remove times from a result, since a history's model does not know them."""
    if isinstance(result, Refusal) or result is None:
        return result
    without: dict[str, Callable[[Any], Any]] = {
        "renew": lambda _: None,
        "holder": lambda value: (*value[:2], None, *value[3:]),
        "leader": lambda value: (*value[:2], None, *value[3:]),
        "earmark": lambda value: (*value[:2], None),
        "entry": lambda value: (*value[:3], None, *value[4:]),
        "holders": lambda value: [(*row[:3], None, *row[4:]) for row in value],
        "deliveries": lambda value: [(*row[:2], None, *row[3:]) for row in value],
    }
    return without[method](result) if method in without else result


def _bank(knowledge: ClientKnowledge) -> Call:
    pick = knowledge.random.choice
    if not knowledge.versions.get(BANK, 1) or knowledge.chance(0.02):
        return "deploy", (
            pick(sorted(CLASSES) if knowledge.highest_level else PLAIN),
            ACCOUNTS,
            EACH,
        )
    if knowledge.chance(0.04):
        return "retire", ()
    if knowledge.highest_level and knowledge.chance(0.3):
        present, successor = pick(sorted(CLASSES)), pick(sorted(CLASSES))
        migration = pick(("", "collect", "collect")) if successor in PLAIN else "time"
        return "upgrade", (present, successor, migration)
    if knowledge.numbers and knowledge.chance(0.4):
        return "settle", (knowledge.number(), pick(ACCOUNTS))
    source, target = knowledge.random.sample(ACCOUNTS, 2)
    amount = pick((1, 2, 4))
    return pick(
        (
            ("transfer", (source, target, amount)),
            ("earmark", (source, amount, knowledge.lease())),
            ("raffle", (amount,)),
        )
    )


def _request_or_use(request: Call, knowledge: ClientKnowledge, others: tuple[str, ...]) -> Call:
    """Return `request`, or a call to one of `others` with a number the client received."""
    if not knowledge.numbers or knowledge.chance(0.3 / len(knowledge.numbers)):
        return request
    method = knowledge.random.choice(others)
    number = knowledge.number()
    return method, (number, knowledge.lease()) if method == "renew" else (number,)


def _lock(knowledge: ClientKnowledge) -> Call:
    request = "acquire", (knowledge.lease(), knowledge.chance(0.8), knowledge.client)
    if knowledge.highest_level and knowledge.chance(0.5):
        request = "share", request[1]
    return _request_or_use(
        request, knowledge, ("release", "release", "release", "cancel", "renew", "revoke")
    )


def _semaphore(knowledge: ClientKnowledge) -> Call:
    if knowledge.chance(0.03):
        return "resize", (knowledge.random.choice((2, PERMITS, PERMITS + 1)),)
    permits = knowledge.random.choice((1, 1, 2))
    request = "acquire", (permits, knowledge.lease(), knowledge.chance(0.8), knowledge.client)
    return _request_or_use(
        request, knowledge, ("release", "release", "release", "cancel", "renew", "revoke")
    )


def _election(knowledge: ClientKnowledge) -> Call:
    request = "campaign", (knowledge.client, knowledge.lease())
    if knowledge.numbers and knowledge.chance(0.2):
        return "proclaim", (knowledge.number(), f"{knowledge.client} {knowledge.calls_made}")
    return _request_or_use(request, knowledge, ("resign", "resign", "cancel", "renew"))


def _barrier(knowledge: ClientKnowledge) -> Call:
    if knowledge.chance(0.1):
        return knowledge.random.choice(("hold", "lift")), ()
    parties = PARTIES if knowledge.chance(0.95) else PARTIES + 1
    return _request_or_use(
        ("arrive", (parties, knowledge.chance(0.5), knowledge.client)),
        knowledge,
        ("leave", "cancel"),
    )


def _job(knowledge: ClientKnowledge) -> Call:
    """Return a queue call that requires the highest feature level."""
    number, later = knowledge.number(), knowledge.lease()
    text = f"{knowledge.client} {knowledge.calls_made}"
    return knowledge.random.choice(
        (
            ("put_many", ((text, f"{text} too"), 0, later)),
            *3 * (("request", (text, 0, later)),),
            *3 * (("request_kept", (text, 0, None, 4 * knowledge.timeout)),),
            *4 * (("claim", (later, True)),),
            ("confirm", (number,)),
            ("remove", (knowledge.random.randrange(1, 12),)),
            ("limit_attempts", (knowledge.random.choice((None, 1, 2)),)),
            ("revive", ()),
            ("retry", (number, later, knowledge.random.choice((None, 1)), text)),
            ("bury", (number, text)),
            *6 * (("answer", (number, text)),),
            *6 * (("collect", (number, knowledge.chance(0.2))),),
        )
    )


def _queue(knowledge: ClientKnowledge) -> Call:
    if knowledge.highest_level and knowledge.chance(0.6):
        return _job(knowledge)
    if knowledge.chance(0.45):
        return "put", (
            f"{knowledge.client} {knowledge.calls_made}",
            knowledge.random.choice((0, 0, 1, -1)),
        )
    request = "take", (knowledge.lease(), knowledge.chance(0.7))
    acts = ("acknowledge", "acknowledge", "acknowledge", "release", "cancel", "renew")
    return _request_or_use(request, knowledge, acts)


def _sequence(knowledge: ClientKnowledge) -> Call:
    if knowledge.chance(0.05):
        return "advance", (knowledge.random.randrange(60),)
    return "reserve", (knowledge.random.choice((1, 1, 2, 10)),)


def _list(knowledge: ClientKnowledge) -> Call:
    pick, text = knowledge.random.choice, f"{knowledge.client} {knowledge.calls_made}"
    return pick(
        (
            *3 * (("append", (text,)), ("appendleft", (text,)), ("pop", ()), ("popleft", ())),
            ("extend", ((text, f"{text} too"),)),
            *2 * (("set", (pick((0, 1, -1)), text)),),
            ("trim", (pick((0, 1)), pick((None, 2, -1)))),
            ("clear", ()),
        )
    )


def _set(knowledge: ClientKnowledge) -> Call:
    one, other = knowledge.random.randrange(6), knowledge.random.randrange(6)
    return knowledge.random.choice(
        (
            *4 * (("add", (one,)), ("remove", (one,))),
            ("add_many", ((one, other),)),
            ("remove_many", ((one, other),)),
            ("clear", ()),
        )
    )


def _map(knowledge: ClientKnowledge) -> Call:
    pick = knowledge.random.choice
    key, value, other = pick(KEYS), pick((1, 2, 3)), pick(KEYS)
    version = knowledge.versions.get(key, 0)
    more = (knowledge.lease(), knowledge.chance(0.2)) if knowledge.chance(0.3) else ()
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
            ("touch", (key, knowledge.lease())),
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
