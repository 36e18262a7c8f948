"""A store of durable actors in a replica, for tests that play its hosts and its coordinator."""

from typing import Any, NamedTuple

from paxos_ray.machines.actors.schema.keys import SLOTS, slot_of
from paxos_ray.machines.actors.schema.rows import AFTER, AT, DEAD, FAILED
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.operations import encode_pass, encode_raise
from tests.machines.shop import Shop

NAME = "carts"
KEY = "sann"
SLOT = slot_of(KEY)
ROWS = ("states", "replies", "handled", "timers", "messages", "starts", "results")
WALL_MS = 1_900_000_000_000


class Host(NamedTuple):
    """The `version` of a host's code, and the number of its `slots`."""

    version: int
    slots: int


class Store:
    """The store `NAME`. Its hosts are called `h-1`, `h-2`, and so on."""

    def __init__(self, shop: Shop, level: int = LEVEL) -> None:
        self.shop = shop
        shop.log.append(encode_raise(level, ()))

    def change(self, method: str, *arguments: Any) -> Any:
        """Call a method that changes the store."""
        return value_of(self.shop.send((NAME, f"actors.{method}", arguments))[0])

    def ask(self, method: str, *arguments: Any) -> Any:
        """Call a method that reads it."""
        return self.shop.replica.query(NAME, f"actors.{method}", arguments)

    def fetch(self, *request: Any) -> Any:
        """The answer to one request of a host."""
        return self.ask("fetch", [request])[0]

    def deploy(self, hosts: int, replaces: int = 0, max_waiting: int = 1_000) -> int:
        """Deploy a version, and return its number."""
        deployment = {"class": "Cart", "methods": {"add": ""}, "max_waiting": max_waiting}
        return self.change("deploy", "h", replaces, deployment, hosts)

    def hosts(self) -> dict[str, Host]:
        """The hosts by their ids."""
        rows = self.ask("summary")["hosts"]
        return {id: Host(version, slots) for id, version, _, _, slots in rows}

    def join(self, host: str) -> None:
        """Start a host, and let all hosts release and claim slots as they should."""
        assert self.change("join", host, self.hosts()[host].version, "node", 1)
        self.move_slots()

    def move_slots(self) -> None:
        """Let all hosts release and claim slots as they should."""
        views = {host: self.fetch("view", host)[0] for host in self.hosts()}
        for host, rows in views.items():
            leaving = [slot for slot, assigned, *_ in rows if assigned != host]
            self.change("release", host, leaving)
        for host in self.hosts():
            free = [slot for slot, owner in enumerate(self.ask("routes")) if not owner]
            self.change("claim", host, free)

    def start(self, hosts: int = 1, **settings: int) -> Store:
        """Deploy the first version, start its hosts, and register the caller `c`."""
        self.deploy(hosts, **settings)
        for host in self.hosts():
            self.join(host)
        self.change("register", "c")
        assert sum(host.slots for host in self.hosts().values()) == SLOTS
        return self

    def commit(self, number: int, **rows: list[tuple[Any, ...]]) -> bool:
        """Commit these rows as the owner of `SLOT`. Returns whether that is accepted."""
        host, epoch = self.fetch("epoch", SLOT)
        lists = [[(SLOT, *row) for row in rows.get(kind, ())] for kind in ROWS]
        accepted, *_ = self.change("commit", host, [(SLOT, epoch, number)], *lists)
        return accepted == [SLOT]

    def post(self, payload: bytes = b"x", delay_ms: int = 0) -> int:
        """Send the actor `KEY` a message."""
        return self.change("post", KEY, "add", payload, delay_ms, len(payload))

    def wait(self, ms: int) -> None:
        """Let log time pass."""
        self.shop.log.append(encode_pass(), self.shop.log.stamp + ms)

    def fill(self) -> None:
        """Have something of everything in it, and messages to objects that wait."""
        self.start(2)
        for payload in (b"dead", b"failed", b"waiting"):
            self.post(payload)
        self.post(b"delayed", 100)
        assert self.commit(
            1,
            states=[(KEY, b"state", 1, b"timers")],
            replies=[("c", 1, (2, 3), (b"two", b"three"))],
            handled=[(1, DEAD, "an error"), (2, FAILED, "")],
            timers=[
                (KEY, 1, AFTER, 0, 60, "often", "add", b""),
                (KEY, 2, AT, WALL_MS + 50, 0, "noon", "add", b"wall"),
                (KEY, 3, AFTER, 10_000, 0, "idle", "add", b"late"),
            ],
            messages=[
                ("visits", "increment", (1,), 50, 8),
                ("missing", "note", (b"packed",), 0, 6),
                ("missing", "note", (b"behind",), 0, 6),
            ],
            starts=[("c", 4), ("", 3)],
            results=[("key", 10_000, bytes(16), b"two")],
        )
        self.change("note_failed_migration", "digest", "an error")
        self.deploy(2, replaces=1)
