"""Random logs of two groups of actors, with what a release has made of each entry.

`python -m tests.released.store_logs` draws them with the present package, and lets the newest
release apply them. The calls are well formed, but come in orders that no host would choose."""

from __future__ import annotations

import contextlib
import os
import pickle
import random
import subprocess
import sys

from paxos_ray.machines.actors.calls import Store, change_of
from paxos_ray.machines.actors.runs.values import key_of_value
from paxos_ray.machines.actors.schema import rows
from paxos_ray.machines.actors.schema.cron_rows import pack_times
from paxos_ray.machines.actors.schema.erasure_rows import ErasureCursor, ErasureProgress
from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.actors.schema.limit_rows import PermitRow
from paxos_ray.machines.actors.schema.receipts import RECEIPT_NUMBER, Receipt
from paxos_ray.machines.actors.schema.request_rows import OpenRequest, request_id_for
from paxos_ray.machines.actors.schema.retention_rows import STEP, tag_of, with_holder
from paxos_ray.machines.actors.schema.rows import AFTER, AT, CANCEL, DEAD, HANDLED, IDLE, USED
from paxos_ray.machines.actors.schema.run_rows import (
    BEGUN,
    CANCEL_RUN,
    CANCELLED,
    COMPLETED,
    CONTINUED,
    END_RUN,
    ENDED,
    FAILED,
    NOTE,
    PAUSED,
    QUEUED,
    RUNNING,
    SIGNAL_RUN,
    STATES,
    WAITING,
)
from paxos_ray.machines.actors.schema.step_rows import (
    ASK,
    ASKED,
    CLAIMED,
    CLEAR,
    DROP,
    REPLACE,
    SAVE,
    STOP,
)
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.errors import MachineError
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import REGISTRY, encode_clock, with_key
from paxos_ray.machines.replies import Reply
from tests.machines.actors.group import WALL_MS
from tests.machines.actors.methods.played import CODE, Group, Run, handled_by
from tests.machines.conftest import ScriptedLog
from tests.machines.shop import Shop
from tests.released import store_outcomes
from tests.released.installed import SERVED, unpacked

LEVELS = 20, 21, 22, 22, 22, 22
"""The level at which each log begins. Halfway through, it is raised to the highest."""
ACTIONS = 400
IDLE_MS = 3_000


class Player:
    """Each method that begins with `play_` is one kind of action."""

    def __init__(self, seed: int, level: int) -> None:
        self.chance = random.Random(seed)
        self.level = level
        self.shop = Shop(ScriptedLog())
        self.groups = [Group(self.shop, name, level, keep_runs_s=3) for name in ("a", "b")]
        self.tickets: list[int] = []
        self.offers: list[int] = []

    def any(self, *choices):
        return self.chance.choice(choices)

    def flag(self) -> bool:
        return self.any(False, True)

    def payload(self) -> bytes:
        return bytes(self.chance.randrange(1, 30))

    def run(self, *states: str) -> Run:
        """One in these states, if there is any."""
        group = self.any(self.groups[0], *self.groups)
        new = self.any("sa", "sbb", "sccc", "sd", "se", "sf"), str(self.chance.randrange(20))
        key, id, *_ = self.any(*group.ask("runs", list(states), 9_999, 99) or [new])
        return Run(group, key, id)

    def play(self, highest: int = max(LEVELS)) -> None:
        kinds = [getattr(self, name) for name in dir(self) if name.startswith("play_")]
        for number in range(ACTIONS):
            if number == ACTIONS // 2:
                self.level = highest
                self.groups[0].raise_level(self.level)
            with contextlib.suppress(MachineError):
                frequent = self.play_start, self.play_mail, self.play_mail, self.play_named_fields
                self.any(*kinds, *frequent)()

    def play_time(self) -> None:
        self.groups[0].wait(self.any(1, 7, 99, 1_001))

    def play_start(self) -> None:
        run = self.run()
        parent = self.run(*BEGUN)
        attributes = (
            self.any(None, "t", "uuu"),
            self.any(None, -1, 1),
            self.any(None, (("tag", "value"),)),
        )
        run.group.start(
            run.key[1:],
            run.id,
            parent=self.level >= 16
            and self.any(None, parent.as_parent, parent.as_parent, parent.cleaning_up),
            holder=self.level >= 14 and self.any("", parent.holder, parent.holder + tag_of("x")),
            attributes=self.level >= 17 and self.any(None, attributes),
        )

    def play_mail(self) -> None:
        """Handle an actor's messages, up to one that starts a run."""
        actor = self.run(*self.any([QUEUED], []))
        group = actor.group
        handled = []
        runs = []
        timers = []
        is_busy = group.ask("inspect", actor.key)["run"]
        for number, mail in group.mail(actor.key).items():
            if mail.method not in CODE["workflows"] or self.chance.random() < 0.05:
                handled.append((number, self.any(HANDLED, HANDLED, rows.FAILED, DEAD), "error"))
                if not mail.method:
                    timers.append((actor.key, 0, self.any(IDLE, USED), 0, 0, "", "", b""))
            elif not (is_busy or runs):
                handled.append((number, HANDLED, ""))
                state = self.any(RUNNING, RUNNING, RUNNING, FAILED)
                runs.append(Run(group, actor.key, mail.id).row(state, entries=(self.payload(),)))
        group.commit(actor.key, runs, handled=handled, timers=timers)

    def play_activation(self) -> None:
        run = self.run(*BEGUN)
        fields = {
            "entries": (self.payload(),),
            "output": (self.payload(),) * self.any(0, 2),
            "note": self.any("", "note"),
            "steps": 1,
        }
        state = self.any(WAITING, PAUSED, COMPLETED, FAILED, FAILED, CANCELLED, CONTINUED, NOTE)
        if state == WAITING:
            fields["wake_ms"] = run.group.now_ms + 99
        if state in ENDED:
            fields["reply"] = self.payload()
        if self.level >= 14:
            fields |= {"unread": self.any(-1, 0, 1), "spent": ((STEP, tag_of("x")),) * self.flag()}
        if self.level >= 17 and self.flag():
            fields["version"] = self.any(0, run.group.version), self.flag(), False, "misfit"
        if run.state in BEGUN:
            run.to(state, **fields)

    def play_command(self) -> None:
        run = self.run(*self.any(STATES, [FAILED], BEGUN))
        run.change(
            *self.any(
                ("notify_run", SIGNAL_RUN, self.payload(), self.flag()),
                ("notify_run", self.any(SIGNAL_RUN, CANCEL_RUN, END_RUN), b"", self.flag()),
                ("cancel_tree", self.flag(), self.flag()),
                (self.any("retry_run_with", "retry_if_failed"), b"options"),
                (self.any("delete_run", "delete_if_ended"),),
                (self.any("retry_run", "pin_run"),),
            )
        )

    def play_family(self) -> None:
        run = self.run(self.any(FAILED, QUEUED))
        parent = self.run(*BEGUN).as_parent
        if self.level >= 16 and (above := run.ask("family", 1)[0]):
            parent = above[0], *above[1][:2], False
        run.group.change(
            *self.any(
                ("retry_child", parent, *run.name),
                ("plan_retry", parent, *run.name, self.flag()),
                (
                    "in_parents_place",
                    parent,
                    "actors.start_run",
                    (*run.name, "work", b"", b"", True),
                ),
                ("for_parent", parent, "actors.post", (run.key, "work", b"", self.any(0, 99), 3)),
            )
        )

    def play_turn(self) -> None:
        group = self.run().group
        key = self.any(self.run().key, "sidle")
        action, time_ms = self.any((AFTER, 99), (AT, group.now_ms + 99), (CANCEL, 0))
        timer = key, 7, action, time_ms, self.any(0, 999), "job", self.any("work", "plain"), b"x"
        removed = self.any((), (("a", "c"),), (("b", "b\0"),))
        group.commit(
            key,
            states=[(key, self.any(b"", b"state", b"other state"), 1, b"timers")],
            items=[(key, 1, 1, self.flag(), removed, (self.any(*"abc"),), (self.payload(),))],
            timers=[timer] * self.flag(),
            results=[
                (with_holder("key", self.run(*BEGUN).holder + tag_of("x")), 99, bytes(16), b"reply")
            ]
            * self.flag(),
        )

    def play_operator(self) -> None:
        group = self.run().group
        bounds = [(self.any(0, 1, 3), self.any(0, 3), self.any(999, 60_000, 99_999)) for _ in "ab"]
        times = {"keep_runs_s": self.any(1, 5)}
        if self.level >= 17:
            times |= handled_by(self.any("", "plain", "mend"))
            times |= self.any({}, {"keep_failed_runs_s": 4, "keep_idle_actors_s": IDLE_MS / 1000})
        if self.chance.random() < 0.15:
            group.deploy(**times)
            group.replace_host(IDLE_MS if self.level >= 17 else 0)
        group.change(
            *self.any(
                (
                    "set_limits",
                    self.any(None, 0, 2),
                    {"gpu": (*bounds[0][:2], 60_000)},
                    self.flag(),
                ),
                (
                    "set_bounds",
                    self.any(0, 3, bounds[0] + bounds[1]),
                    {"gpu": bounds[1] + bounds[0]},
                    self.flag(),
                ),
                ("stop_admission", self.any("", "gpu"), self.any(False, False, True)),
                ("free_permits", self.any(*group.summary("departed") or [""])),
                ("move_runs", [self.run(*BEGUN).name]),
                ("drop",),
            )
        )

    def play_permit(self) -> None:
        run = self.run(RUNNING, WAITING)
        row = PermitRow(
            slot_of(run.key),
            *run.name,
            self.any(*"xy"),
            self.any("gpu", "gpu", "gpu", ""),
            self.any("", *"123"),
            False,
            self.flag(),
        )
        if self.level >= 16 and run.state in BEGUN:
            run.group.commit(run.key, permits=([tuple(row)], list("12"), [self.any(*"123")]))

    def play_detached_step(self) -> None:
        run = self.run(RUNNING, WAITING)
        name = (*run.name, "x", self.any(1, 1, 2))
        action = self.any(ASK, self.any(STOP, REPLACE, DROP, SAVE, CLEAR))
        if self.level >= 15 and run.state in BEGUN:
            run.to(RUNNING, orders=((action, *name[2:], self.payload(), "x:digest:0", "", 7),))
            for call in (
                ("claim_attempt", name, "p", "node", 1),
                (
                    "report_attempt",
                    name,
                    "p",
                    1,
                    [b"row"],
                    self.any(b"", b"saved"),
                    self.any(b"", b"done"),
                ),
                ("give_up_attempt", name, self.any(ASKED, CLAIMED), b"why"),
                ("forget_attempt", name),
            ):
                if self.chance.random() < 0.7:
                    run.group.change(*call)
                    if self.level >= 18:
                        callees = [(each.group.name, *each.name) for each in (self.run(), run)]
                        run.group.change("note_callees", name, "p", callees, callees[self.flag() :])

    def play_dependency(self) -> None:
        run = self.run(*self.any([FAILED], ENDED, BEGUN))
        if self.level < 18:
            return
        asking = self.any(None, self.run(*BEGUN).as_parent)
        if run.exists and (above := run.ask("family", 1)[0]):
            asking = self.any(asking, (above[0], *above[1][:2], False))
        listed = "actors." + self.any("retry_run", "delete_run")
        run.change(
            *self.any(
                ("retry_for", self.any(None, b"options"), self.flag(), asking),
                ("delete_for", self.flag(), asking),
                ("take_error", asking),
                ("give_up_children",),
                ("change_listed", (), listed, run.name),
            )
        )

    def play_named_fields(self) -> None:
        run = self.run(*self.any([FAILED], [FAILED], ENDED, STATES, []))
        if self.level < Feature.NAMED_FIELDS:
            return
        other = self.run(*BEGUN)
        parent = other.as_parent
        if run.exists and (above := run.ask("family", 1)[0]):
            parent = self.any(parent, (above[0], *above[1][:2], False))
        asking = self.any(None, parent)
        start = {
            "holder": self.any("", other.holder, other.holder + tag_of("x")),
            "parent": asking,
            "in_parents_place": self.flag(),
            "attributes": self.any(None, ("t", None, None), (None, 1, (("tag", "value"),))),
            "large_value": self.any(None, ("4" * 40, "reference")),
        }
        retry = {
            "options": self.any(None, b"options"),
            "keeps_version": self.flag(),
            "asking": asking,
        }
        handled = {"options": b"options", "keeps_version": True, "is_committed": True}
        message = run.key, "work", b"", self.any(0, 99), 3
        listed = change_of(run.group.name, Store.retry_run, *run.name, **retry)[1:]
        self.shop.send(("large values", "map.put", ("key", 1)))
        method, arguments, fields = self.any(
            *[(Store.start_run, (*run.name, "work", b"", b"", self.flag()), start)] * 2,
            (self.any(Store.post, Store.deliver), message, {"parent": asking}),
            (Store.retry_run, run.name, self.any(retry, handled)),
            (Store.delete_run, run.name, {"force": self.flag(), "asking": asking}),
            (Store.delete_run, run.name, {"is_committed": True}),
            (Store.change_listed, (*run.name, (), *listed), {}),
        )
        run.group.call(method, *arguments, **fields)

    def play_early_start(self) -> None:
        """Start a run, and commit its start and its first activation, as a host that knows of no
        limit does. This has no old form."""
        if self.level < Feature.EARLY_ACTIVATIONS:
            return
        group = self.run().group
        run = group.start(f"early {self.chance.randrange(1_000)}")
        if run.state != QUEUED or group.ask("inspect", run.key)["run"]:
            return
        handled = [(number, HANDLED, "") for number in group.mail(run.key)]
        activation = run.row(
            self.any(RUNNING, WAITING),
            entries=(self.payload(),),
            output=(self.payload(),) * self.flag(),
            version=self.any((), (group.version, True, False, "")),
        )
        runs = [run.row(RUNNING, entries=(self.payload(),)), *[activation] * self.flag()]
        group.change("stop_admission", "", self.any(False, False, True))
        group.commit(run.key, runs, early=[run.name], handled=handled)
        group.change("stop_admission", "", False)

    def play_erasure(self) -> None:
        if self.level >= Feature.ERASURE and self.chance.random() < 0.3:
            self.erase(self.run())

    def erase(self, run: Run) -> None:
        """Erase a run's actor, and replace its host, whose commits the store would now reject."""
        cursor = tuple(ErasureCursor())
        while cursor is not None:
            _, cursor = ErasureProgress._make(run.group.change("erase", run.key, cursor))
        run.group.replace_host(IDLE_MS)

    def play_erased_step(self) -> None:
        """Erase an actor whose detached step is running, and let the step confirm that."""
        run = self.run(RUNNING, WAITING)
        if self.level < Feature.ERASED_WORK or run.state not in BEGUN or self.chance.random() > 0.3:
            return
        name = *run.name, "y", 1
        run.to(RUNNING, orders=((ASK, *name[2:], self.payload(), "y:digest:0", "", 7),))
        run.group.change("claim_attempt", name, "p", "node", 1)
        self.erase(run)
        run.group.change("confirm_erasure", name)

    def play_joined_start(self) -> None:
        if self.level < Feature.JOINED_STARTS:
            return
        run = self.run(*self.any(BEGUN, STATES))
        other = self.run(*BEGUN)
        start = run.key, str(self.chance.randrange(20)), "work", b"", self.any(b"", b"digest")
        holder = self.any("", other.holder)
        parent = self.any(None, other.as_parent)
        only_queued = self.level >= Feature.JOINABLE_RUNS and self.flag()
        fields = {"holder": holder, "parent": parent, "joins": True, "only_queued": only_queued}
        run.group.call(Store.start_run, *start, self.flag(), **fields)

    def play_request(self) -> None:
        """Send a request, and perhaps reply to it or to an earlier one with the same key."""
        if self.level < Feature.REPLIES:
            return
        run = self.run(*self.any(BEGUN, BEGUN, STATES))
        key = f"request {self.any(*'kl')} to {run.name}"
        digest = self.any(b"digest", b"digest", b"other")
        request = OpenRequest(request_id_for(key, self.any(*"mmn")), key, 99, digest)
        asking = change_of(run.group.name, Store.ask_run, *run.name, tuple(request), b"ask", None)
        self.shop.send(with_key(asking, key, request.ttl_ms, digest))
        if run.state in BEGUN and self.flag():
            state = self.any(WAITING, WAITING, COMPLETED, FAILED)
            run.to(state, entries=(self.payload(),), replies=((request.id, self.payload()),))

    def play_schedule(self) -> None:
        """Set a schedule, or tell the store its next time, its skipped times or its policy."""
        if self.level < Feature.MISSED_SCHEDULES:
            return
        group = self.run().group
        next_ms = group.now_ms + self.any(1, 99, 600_000)
        orders = self.any(
            [(AT, next_ms, 0, "nightly", "plain", b""), (rows.CRON, next_ms, 0, "", "", b"cron")],
            [(rows.NEXT, next_ms, self.any(0, group.now_ms), "", "", b"")],
            [(rows.SKIPPED, 0, 0, "", "", pack_times([group.now_ms - 99, group.now_ms]))],
            [(rows.CATCH_UP, 0, 0, "", "", b"cron that catches up")],
        )
        group.commit("sclock", timers=[("sclock", 8, *order) for order in orders])
        group.wait(self.any(1, 101))
        if self.flag():
            group.take_mail("sclock")

    def play_replaced_schedule(self) -> None:
        """Replace a schedule that may be behind."""
        if self.level < Feature.REPLACED_SCHEDULES:
            return
        group = self.run().group

        def schedule(id: int) -> list[tuple]:
            next_ms = group.now_ms + self.any(1, 600_000)
            return [
                ("sreplaced", id, AT, next_ms, 0, "hourly", "plain", b""),
                ("sreplaced", id, rows.CRON, next_ms, 0, "", "", b"cron"),
            ]

        old_id, new_id = self.chance.sample(range(1, 4), 2)
        group.commit("sreplaced", timers=schedule(old_id))
        group.wait(self.any(1, 101))
        cancellation = "sreplaced", old_id, CANCEL, new_id, 0, "", "", b""
        group.commit("sreplaced", timers=[*schedule(new_id), cancellation])
        if self.flag():
            group.take_mail("sreplaced")

    def play_cancelled_join(self) -> None:
        """Let a start look for an open run while one is being cancelled."""
        run = self.run(*BEGUN)
        if self.level < Feature.JOINABLE_RUNS or run.state not in BEGUN:
            return
        run.change("notify_run", CANCEL_RUN, b"", False)
        if self.flag():
            run.group.take_mail(run.key)
        start = run.key, str(self.chance.randrange(20)), "work", b"", b"", False
        run.group.call(Store.start_run, *start, joins=True)

    def play_rate_limiter(self) -> None:
        """Request quota, and then claim, report or withdraw recent requests."""
        if self.level < Feature.RATE_LIMITERS:
            return

        def call(method: str, *arguments: object) -> Reply:
            (reply,) = self.shop.send(("tokens", f"rate_limiter.{method}", arguments))
            return reply

        call(self.any("configure", "configure", "resize"), self.any(3, 5), self.any(0.1, 2))
        for _ in range(4):
            request = self.any(1, 2, 4), self.any("", "ann")
            call("estimate", *request)
            with contextlib.suppress(MachineError):
                _, ticket, _ = value_of(call("acquire", *request, self.any(False, True, True)))
                self.tickets += [ticket] * (ticket is not None)
        for ticket in self.tickets[-8:]:
            call(self.any("claim", "report", "report", "cancel"), ticket)

    def play_several_quotas(self) -> None:
        """Use a limiter with two quotas, whose offers can lapse, and settle or pause it."""
        if self.level < Feature.SEVERAL_QUOTAS:
            return

        def call(method: str, *arguments: object) -> Reply:
            (reply,) = self.shop.send(("quotas", f"rate_limiter.{method}", arguments))
            return reply

        rates = {"calls": (3, self.any(0.1, 2)), "tokens": (self.any(6, 9), 1)}
        call(self.any("configure", "resize"), rates, None)
        for _ in range(4):
            request = {"calls": 1, "tokens": self.any(0, 2, 5)}, self.any("", "ann", 7)
            with contextlib.suppress(MachineError):
                is_granted, ticket, receipt = value_of(call("await_offer", 99, *request))
                if is_granted:
                    call("settle", receipt, {"tokens": self.any(0, 3, 8)})
                self.offers += [ticket] * (ticket is not None)
        for ticket in self.offers[-4:]:
            call(self.any("collect", "report", "cancel"), ticket)
        call("pause", self.any(0.05, 1), self.any(None, "ann"))
        call("resume", self.any(None, "ann"))

    def play_creation(self) -> None:
        run = self.run()
        message = run.key, self.any(rows.CREATE, rows.GET_OR_CREATE), self.payload()
        run.group.change("post", *message, self.any(0, 99), 30)

    def play_keyed_signal(self) -> None:
        run = self.run(*self.any(BEGUN, STATES))
        arguments = *run.name, SIGNAL_RUN, b"signal", False
        key = self.any(*"kl"), self.any(99, 3_600_001), self.any(b"digest", b"digest", b"other")
        for _ in range(self.any(1, 2)):
            self.shop.send(with_key((run.group.name, "actors.notify_run", arguments), *key))
            run.group.wait(self.any(1, 101))

    def play_retention(self) -> None:
        name = self.any("keep_runs_s", "keep_failed_runs_s", "keep_idle_actors_s")
        if self.level >= 18 and self.chance.random() < 0.3:
            group = self.run().group
            group.change("set_retention", {name: self.any(2, 9)})
            group.replace_host(IDLE_MS)

    def play_wall_clock(self) -> None:
        if self.chance.random() < 0.3:
            offset_ms = self.any(0, 30_000, 90_000, 900_000)
            self.shop.log.append(encode_clock(WALL_MS + offset_ms, bytes(16)))

    def play_source(self) -> None:
        run = self.run(*BEGUN)
        if self.level >= 18 and self.chance.random() < 0.3:
            root = self.any(*"ab") * 64
            leaf = self.any(*"cd") * 64
            pieces = [(root, bytes.fromhex(leaf), b"root"), (leaf, b"", b"leaf")]
            self.shop.send((REGISTRY, "upload", (run.group.name, pieces[: self.any(1, 2, 2)])))
            run.group.deploy(source={"code": [root]})
            run.group.replace_host(IDLE_MS)
            run.group.change("resume_runs", [run.name])

    def play_shared_value(self) -> None:
        owner = self.run(*BEGUN)
        digest = self.any(*"012") * 40
        if self.level >= 18:
            self.shop.send(("large values", "map.put", ("key", 1)))
            owner.change("keep_value", digest, "reference", "", ())
            keys = [key_of_value(owner.holder, digest)]
            self.run(*BEGUN).change("share_values", keys, self.any("", "3" * 40))

    def play_replies(self) -> None:
        group = self.run().group
        caller = self.any(*"cd")
        numbers = tuple(sorted(self.chance.sample(range(1, 9), 2)))
        replies = b"one", b"two"
        if self.level >= 18 and self.flag():
            numbers += (RECEIPT_NUMBER,)
            replies += (Receipt(self.any(4, 8), (self.any(1, 3),)).pack(),)
        group.change("register", caller)
        group.commit("sa", replies=[(caller, self.any(0, 0, 2), numbers, replies)])

    def play_checked_commit(self) -> None:
        """Commit what a host has read, which may not be what the store has."""
        run = self.run()
        group = run.group
        slot = slot_of(run.key)
        _, epoch = group.fetch("epoch", slot)
        number = group.commits.get((slot, epoch), 0) + 1
        loaded = {run.key: rows.checksum_of(self.any(b"", b"", b"state"), b"timers")}
        if self.level >= 18:
            commit = group.host, [(slot, epoch, number)]
            group.commits[slot, epoch] = number
            accepted, *_ = group.call(Store.commit_turns, *commit, reads=[(slot, loaded)])
            if not accepted:
                group.replace_host(IDLE_MS)


def main() -> None:
    logs = []
    for seed, level in enumerate(LEVELS):
        player = Player(seed, level)
        player.play()
        logs.append([(entry.stamp, entry.body) for entry in player.shop.log.entries[1:]])
    environment = os.environ | {"PYTHONPATH": str(unpacked(SERVED))}
    command = [sys.executable, "-P", store_outcomes.__file__]
    subprocess.run(command, input=pickle.dumps(logs), env=environment, check=True)


if __name__ == "__main__":
    main()
