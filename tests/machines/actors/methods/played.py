"""A group with workflows, whose only host the tests play through the store's operations."""

import pickle
from typing import Any

from paxos_ray.machines.actors.calls import Store, change_of
from paxos_ray.machines.actors.schema.answers import MailPage
from paxos_ray.machines.actors.schema.dependency_rows import RunDependencies
from paxos_ray.machines.actors.schema.keys import SLOTS, slot_of
from paxos_ray.machines.actors.schema.retention_rows import holder_of_run
from paxos_ray.machines.actors.schema.rows import HANDLED, Mail, TimerRow
from paxos_ray.machines.actors.schema.run_rows import (
    RUNNING,
    SIGNAL_RUN,
    RunPage,
    RunRecord,
    RunRow,
    RunVersion,
)
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import encode_clock, encode_full, encode_pass, encode_raise
from paxos_ray.machines.replica.replica import Replica
from tests.machines.actors.group import WALL_MS
from tests.machines.actors.methods.old_callers import for_level
from tests.machines.shop import Shop

CODE = {
    "class": "Job",
    "methods": {"work": False, "mend": False, "plain": False},
    "workflows": ["work", "mend"],
    "max_waiting": 1_000,
    "fingerprint": "code",
}


def handled_by(method: str) -> dict[str, Any]:
    """The field of a deployment that names the handler for the failures of `work`."""
    return {"on_failure": {"code": {"work": method}}}


def restored(replica: Replica) -> Replica:
    """Another replica, which has installed a snapshot of this one."""
    twin = Replica()
    twin.restore(pickle.loads(pickle.dumps(replica.snapshot())))
    return twin


class Group:
    """Its `name` is also its id. The `fields` are added to each of its deployments."""

    def __init__(self, shop: Shop, name: str, level: int, **fields: Any) -> None:
        self.shop = shop
        self.name = name
        self.fields = fields
        self.version = 0
        self.host = ""
        self.commits: dict[tuple[int, int], int] = {}
        self.raise_level(level)
        shop.log.append(encode_clock(WALL_MS, bytes(16)))
        self.deploy()
        self.replace_host()

    def change(self, method: str, *arguments: Any) -> Any:
        return value_of(*self.shop.send((self.name, f"actors.{method}", arguments)))

    def call(self, method: Any, *arguments: Any, **fields: Any) -> Any:
        """Make a change as a client does: in an old form if the island's level needs that."""
        change = change_of(self.name, method, *arguments, **fields)
        return value_of(*self.shop.send(for_level(change, self.shop.replica.level)))

    def ask(self, method: str, *arguments: Any) -> Any:
        return self.shop.replica.query(self.name, f"actors.{method}", arguments)

    def fetch(self, *request: Any) -> Any:
        return self.ask("fetch", [request])[0]

    def summary(self, field: str) -> Any:
        return self.ask("summary").get(field)

    @property
    def now_ms(self) -> int:
        return WALL_MS + self.shop.log.stamp

    def wait(self, ms: int = 0) -> None:
        """Append an entry, this much later than the last one."""
        self.shop.log.append(encode_pass(), self.shop.log.stamp + ms)

    def raise_level(self, level: int) -> None:
        self.shop.log.append(encode_raise(level, ()))

    def fill_island(self) -> None:
        self.shop.send(("", "set_quota", (1_000,)))
        self.shop.log.append(encode_full(1_000, True))

    def deploy(self, **fields: Any) -> None:
        deployment = CODE | self.fields | fields
        self.version = self.change("deploy", self.name, self.version, deployment, 1)

    def replace_host(self, watch_ms: int = 0) -> None:
        """The host dies, and one with the current code takes all slots."""
        self.change("remove", self.host)
        self.host, *_ = self.summary("hosts")[-1]
        assert self.change("join", self.host, self.version, "node", 1)
        if watch_ms or self.shop.replica.level >= Feature.NAMED_FIELDS:
            self.call(Store.claim_slots, self.host, list(range(SLOTS)), keep_ms=watch_ms)
        else:
            self.change("claim", self.host, list(range(SLOTS)))

    def upgrade(self, **fields: Any) -> None:
        self.deploy(**fields)
        self.replace_host()

    def commit(self, key: str, runs=(), items=(), permits=None, early=(), **rows: Any) -> Any:
        """Commit rows, which lack their first field, in the slot of an actor. `permits` are the
        last three fields of `commit_turns`, whose refusals this returns. `early` names runs."""
        slot = slot_of(key)
        _, epoch = self.fetch("epoch", slot)
        number = self.commits[slot, epoch] = self.commits.get((slot, epoch), 0) + 1
        rows |= {"items": items, "runs": runs}
        fields = {kind: [(slot, *row) for row in each] for kind, each in rows.items()}
        fields |= zip(("permits", "begun", "ended"), permits or (), strict=False)
        fields["early"] = list(early)
        answer = self.call(Store.commit_turns, self.host, [(slot, epoch, number)], **fields)
        result, refusals = answer if any(permits or ()) else (answer, None)
        assert result[0] == [slot]
        return refusals

    def set_timer(self, key: str, id: int, action: int, *fields: Any) -> None:
        self.commit(key, timers=[TimerRow(0, key, id, action, *fields)[1:]])

    def mail(self, key: str) -> dict[int, Mail]:
        """The messages that wait for an actor and its runs, by their numbers."""
        messages = MailPage.parse(self.fetch("mail", slot_of(key), 0)).messages
        return {number: mail for number, mail in messages.items() if mail.key == key}

    def take_mail(self, key: str, outcome: int = HANDLED) -> list[str]:
        """Make an attempt at each of these messages, and return their methods."""
        waiting = self.mail(key)
        self.commit(key, handled=[(number, outcome, "an error") for number in waiting])
        return [mail.method for mail in waiting.values()]

    def start(self, actor: str, id: str = "r", parent=None, holder="", attributes=None) -> Run:
        """Queue a run, as a program does. `parent` is a plain `Parent`."""
        run = Run(self, f"s{actor}", id)
        fields = {"holder": holder, "parent": parent, "attributes": attributes}
        given = {name: value for name, value in fields.items() if value}
        self.call(Store.start_run, *run.name, "work", b"arguments", b"digest", False, **given)
        return run

    def begin(self, *names: str, **options: Any) -> Run:
        """As `start`, and let the host begin the run."""
        return self.start(*names, **options).begin()


class Run:
    """The run `id` of the actor `key`. It need not exist."""

    def __init__(self, group: Group, key: str, id: str) -> None:
        self.group = group
        self.key = key
        self.id = id
        self.name = key, id
        self.holder = holder_of_run(group.name, key, id)
        self.as_parent = group.name, key, id, False
        self.cleaning_up = group.name, key, id, True

    def change(self, method: str, *arguments: Any) -> Any:
        return self.group.change(method, *self.name, *arguments)

    def ask(self, method: str, *arguments: Any) -> Any:
        return self.group.ask(method, *self.name, *arguments)

    def row(self, state: str, **fields: Any) -> tuple[Any, ...]:
        """A row for `Group.commit`."""
        return RunRow(0, *self.name, "work", state, **fields).plain()[1:]

    def to(self, state: str, **fields: Any) -> Run:
        """Commit a row, and leave the run's messages alone."""
        self.group.commit(self.key, [self.row(state, **fields)])
        return self

    def begin(self, state: str = RUNNING, **fields: Any) -> Run:
        """Commit an entry of the journal, and remove the run's messages."""
        waiting = self.group.mail(self.key).items()
        handled = [(number, HANDLED, "") for number, mail in waiting if mail.id == self.id]
        row = self.row(state, entries=(b"begun",), **fields)
        self.group.commit(self.key, [row], handled=handled)
        return self

    def signal(self, payload: bytes = b"signal", is_committed: bool = False) -> bool:
        return self.change("notify_run", SIGNAL_RUN, payload, is_committed)

    def page(self, is_output: bool = False, start: int = 0) -> RunPage:
        return RunPage.parse(self.ask("run_page", is_output, start))

    @property
    def exists(self) -> bool:
        asked = self.group.shop.replica.ask(self.group.name, "actors.run", (*self.name, False))
        return asked.value[0] != "UnknownRun"

    @property
    def record(self) -> RunRecord:
        return RunRecord(*self.ask("run", True))

    @property
    def state(self) -> str:
        return self.record.state

    @property
    def version(self) -> RunVersion:
        ((_, version),) = self.group.ask("run_versions", [self.name])
        return RunVersion(*version)

    @property
    def dependencies(self) -> RunDependencies:
        return RunDependencies(*self.group.ask("run_dependencies", [self.name])[0])

    @property
    def mail(self) -> list[tuple[str, bytes]]:
        """The method and the payload of each message that waits for it."""
        waiting = self.group.mail(self.key).values()
        return [(mail.method, mail.payload) for mail in waiting if mail.id == self.id]
