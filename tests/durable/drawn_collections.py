"""Compares `DurableList` and `DurableDict` with a `list` and a `dict`, under random operations,
failures, kills, evictions, new code, backups and restores.

python -m tests.durable.drawn_collections FIRST_SEED END_SEED [--ray]

On Ray the island is stored, hosts are killed as processes, and backups are files.
"""

# ruff: noqa: T201 - it is a command

import os
import pickle
import signal
import sys
import warnings
from contextlib import closing, suppress
from copy import deepcopy
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from types import ModuleType

import paxos_ray
from paxos_ray import testing
from tests.durable.small_pages import page_bytes_for, small_pages
from tests.support.soon import SOON_S

SOURCE = """
import typing, uuid
import paxos_ray
from paxos_ray import DurableDict, DurableList

RELEASE = {release}

class Note(typing.NamedTuple):
    {fields}

def note(number, size):
    return Note(marks=[number], text="x" * size)

def shown(value):
    if isinstance(value, Note):
        return list(value.marks), len(value.text)
    if isinstance(value, (list, tuple, DurableList)):
        return [shown(each) for each in value]
    return value

def take(items, indexes):
    return [items[index] for index in indexes] if type(items) is list else items.take(indexes)

def get_many(table, keys):
    if type(table) is dict:
        return list({{key: table[key] for key in keys if key in table}}.items())
    return list(table.get_many(keys).items())

def run(self, steps, **names):
    results = []
    for step in steps:
        scope = dict(names, s=self, note=note, take=take, get_many=get_many, UUID=uuid.UUID, r=None)
        try:
            exec(step, scope)
        except (LookupError, ValueError) as error:
            scope["r"] = type(error).__name__
        results.append((shown(scope["r"]), len(self.a), len(self.d)))
    return results

class Book:
    def __init__(self):
        self.a, self.inner, self.d = DurableList(), [DurableList()], DurableDict()
    def change(self, steps):
        return run(self, steps, List=DurableList, Dict=DurableDict, keys=list, release=RELEASE)
    @paxos_ray.query(waits=False)
    def read(self, steps):
        return self.change(steps)

def mark_all(book):
    for each in [*book.a, *book.d.values()]:
        each.marks.append(-1)
"""
FIELDS = "marks: list; text: str", "text: str; marks: list"

READS = (
    *("r = s.a[{i}]", "r = s.a[{slice}]", "r = list(reversed(s.a))[:3]", "r = s.d[{k}]"),
    *("r = {k} in s.d", "r = keys(s.d)", "r = s.d.get({k})", "r = {v} in s.a"),
    *("r = take(s.a, {indexes})", "r = get_many(s.d, [{k}, *{indexes}])"),
)
WRITES = (
    *("s.a.append({v})", "s.a.extend({many})", "s.a += {many}", "s.a.insert({i}, {v})"),
    *("s.a.insert(0, {v})", "r = s.a.pop()", "r = s.a.pop(0)", "r = s.a.pop({i})"),
    *("s.a[{i}] = {v}", "del s.a[{slice}]", "s.a[{slice}] = {many}", "s.a.reverse()"),
    *("s.a[{i}].marks.append({n})", "s.a.sort(key=lambda each: each.marks)", "s.a.clear()"),
    *("s.a, s.inner[0] = s.inner[0], s.a", "s.a = List(s.a[{slice}])", "s.d = Dict(s.d)"),
    *("s.d[{k}] = {v}", "del s.d[{k}]", "r = s.d.pop({k}, None)", "s.d.clear()"),
    *("s.d.setdefault({k}, {v}).marks.append({n})", "s.d.update(enumerate({many}, {i}))"),
    *("s.d[{k}] = s.a.pop()", "s.a.append(s.d.pop({k}))"),
)
EVERYTHING = ["r = s.a", "r = s.inner", "r = [(k, s.d[k]) for k in keys(s.d)]"]


def draw_step(random, templates):
    def index():
        return random.randint(-12, 12)

    n = random.randrange(50)
    size = random.choice((0, 0, 0, 6_000, 6_000, 60_000))
    start, stop = (random.choice(("", index())) for _ in range(2))
    return random.choice(templates).format(
        i=index(),
        n=n,
        indexes=[random.randint(-6, 6) for _ in range(random.randrange(6))],
        k=random.choice((index(), index(), repr("ab~\0é"[n % 5]), f"UUID(int={n % 3})")),
        v=f"note({n}, {size})",
        many=f"[note(each, {size}) for each in range({random.choice((0, 2, 20))})]",
        slice=f"{start}:{stop}:{random.choice(('', '', '', -1, 2, -3))}",
    )


def in_order(keys):
    return sorted(keys, key=lambda key: (type(key).__name__.lower(), key))


def release_of(number):
    module = sys.modules["drawn_books"] = ModuleType("drawn_books")
    exec(SOURCE.format(release=number, fields=FIELDS[number % 2]), vars(module))
    return module


class Model:
    def __init__(self):
        self.a = []
        self.inner = [[]]
        self.d = {}


class InProcess:
    """A test island. A backup is the pickled snapshot of its replica, and is restored at once."""

    def __init__(self, seed):
        self.island = testing.island(reload=seed % 4 == 0)

    def kill(self):
        self.island.kill_hosts()

    def back_up_and_restore(self):
        server = self.island._server
        with server._lock:
            server._replica.restore(pickle.loads(pickle.dumps(server._replica.snapshot())))
        self.kill()

    def close(self):
        self.island.shutdown()


class OnRay:
    """A stored island, which is replaced by one from its backup."""

    def __init__(self, name, directory):
        self._name = name
        self._directory = directory
        self._backups = 0
        self.island = paxos_ray.launch(name, storage=directory / "0", progress=False)

    def kill(self):
        for host in self.island.actors("books").status().hosts:
            with suppress(ProcessLookupError, TypeError):  # it was killed before, or is starting
                os.kill(host.pid, signal.SIGKILL)

    def back_up_and_restore(self):
        self._backups += 1
        storage = self._directory / str(self._backups)
        self.island.backup(f"{storage}.backup")
        self.close()
        self.island = paxos_ray.restore(self._name, f"{storage}.backup", storage=storage)

    def close(self):
        self.island.shutdown()


class Comparison:
    def __init__(self, seed, world):
        self._random = Random(seed)
        self._world = world
        self._code = release_of(0)
        self._model = Model()
        self._release = 0
        self._migrations = []
        self._cache_bytes = self._random.choice((1, 200_000, 256 << 20))
        self._deploy()

    def run(self, rounds):
        events = [self._deploy, self._world.back_up_and_restore, self._delete] + [None] * 5
        for event in self._random.sample(events * rounds, len(events) * rounds):
            self._call()
            if event:
                event()
            steps = [draw_step(self._random, READS) for _ in range(3)]
            assert self._book.read(steps) == self._expect(steps), steps
            if self._random.random() < 0.3:
                self._check_everything()
        self._check_everything()

    @property
    def _book(self):
        return self._world.island.actors("books")["one"]

    def _expect(self, steps):
        before = deepcopy(self._model)
        try:
            return self._code.run(self._model, steps, List=list, Dict=dict, keys=in_order)
        except ZeroDivisionError:
            self._model = before
            return None

    def _call(self):
        random = self._random
        calls = []
        for _ in range(random.randint(1, 8)):
            steps = [draw_step(random, READS + WRITES) for _ in range(random.randint(1, 4))]
            steps += ["1 / 0"] * (random.random() < 0.15)
            calls.append((steps, self._book.change.remote(steps)))
        if random.random() < 0.25:
            self._world.kill()
        for steps, response in calls:
            result = None
            with suppress(ZeroDivisionError):
                result = response.result(SOON_S)
            assert result == self._expect(steps), steps

    def _deploy(self):
        self._release += 1
        module = release_of(self._release)
        if self._release > 1 and self._random.random() < 0.5:
            self._migrations.append(f"mark_{self._release}")
            self._code.mark_all(self._model)
        migrate = dict.fromkeys(self._migrations, module.mark_all)
        options = {"hosts": 1, "cache_bytes": self._cache_bytes, "migrate": migrate or None}
        self._world.island.actors("books", module.Book, progress=False, **options)

    def _delete(self):
        self._check_everything()
        books = self._world.island.actors("books")
        self._model = Model()
        books.delete("one")
        assert books.status().size_bytes == 0

    def _check_everything(self):
        assert self._book.read(EVERYTHING) == self._expect(EVERYTHING)
        books = self._world.island.actors("books")
        found = books.inspect("one")
        in_use = found.state_bytes + sum(each.size_bytes for each in found.collections.values())
        assert 0 < books.status().size_bytes - in_use < 300, "items that no collection has"


def check(seed, world=None, rounds=2):
    with small_pages(page_bytes_for(seed)), closing(world or InProcess(seed)) as chosen:
        Comparison(seed, chosen).run(rounds)
    del sys.modules["drawn_books"]


def main(first, end, *options):
    if options:
        import ray

        ray.init(address="local", include_dashboard=False)
        warnings.simplefilter("ignore", paxos_ray.SharedDisk)
    for seed in range(int(first), int(end)):
        print(seed, end="\r", flush=True)
        with TemporaryDirectory() as directory:
            check(seed, OnRay(f"books{seed}", Path(directory)) if options else None)
    print("none failed")


if __name__ == "__main__":
    main(*sys.argv[1:])
