"""No actor sees what another has written to a class attribute or a default argument."""

# ruff: noqa: B006, RUF012 - these mistakes are the subject

import asyncio
import itertools
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from textwrap import indent
from typing import Any, ClassVar

import pytest

import paxos_ray
from paxos_ray import ConstantChanged, InvalidClass, query, workflow
from paxos_ray.durable.deploy.class_checks import refuse_changed_class_attributes
from paxos_ray.machines.actors.calls import Store
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.user_code.checks.class_survey import survey_of
from paxos_ray.machines.user_code.checks.shared_values import ClassGuard
from paxos_ray.testing import LocalIsland
from tests.support.soon import until


def class_with(folder: Path, body: str, statement: str) -> type:
    file = folder / "cart.py"
    file.write_text(
        "from itertools import count\nfrom typing import ClassVar, Final\n"
        "class Line:\n    tags = []\n    def tag(self): self.tags.copy()\n"
        f"class Base:\n{indent(body, '    ')}\n"
        f"class Cart(Base):\n    def add(self, other):\n{indent(statement, ' ' * 8)}\n"
    )
    namespace: dict[str, Any] = {"__name__": "cart"}
    exec(compile(file.read_text(), file, "exec"), namespace)
    return namespace["Cart"]  # type: ignore[no-any-return]


@pytest.mark.parametrize(
    ("body", "statement"),
    [
        ("x = []", "self.x.append(1)"),
        ("x: list[int] = []", "self.x += [1]"),
        ("x = {}", "self.x['a'] = 1"),
        ("x = {'a': 0}", "self.x['a'] += 1"),
        ("x = {'a': []}", "self.x['a'].append(1)"),
        ("x = {'a': 0}", "del self.x['a']"),
        ("x = set()", "[self.x.add(each) for each in other]"),
        ("x = count()", "return next(self.x)"),
        ("x = 0", "type(self).x += 1"),
        ("x = 0", "Base.x += 1"),
        ("x = []", "self.__class__.x.append(1)"),
    ],
)
def test_an_evident_change_is_refused(tmp_path: Path, body: str, statement: str) -> None:
    with pytest.raises(InvalidClass, match=r"Cart.add changes the class attribute `Base.x` at "):
        refuse_changed_class_attributes(class_with(tmp_path, body, statement))


@pytest.mark.parametrize(
    ("body", "statement"),
    [
        ("x = [1]", "return self.x[0], self.x.copy().pop(), sorted(self.x)"),
        ("x = 0", "self.x += 1"),
        ("x = ()", "self.x += (1,)"),
        ("x = []", "self.x = [*self.x, 1]"),
        ("x = []\ndef __init__(self): self.x = []", "self.x.append(1)"),
        ("x = []\ndef __init__(self): setattr(self, 'x', [])", "self.x.append(1)"),
        ("x = []\ndef __init__(self, **given): vars(self).update(given)", "self.x.append(1)"),
        ("x: ClassVar[list] = []", "self.x.append(1)"),
        ("x: Final = []", "self.x.append(1)"),
        ("x: 'ClassVar[int]' = 0", "Cart.x += 1"),
        ("x = None", "Base.x = {}\nself.x['a'] = 1"),
        ("x = None\nif True: x = {}", "Base.x = Base.x or {'a': 1}"),  # it has already run
        ("x = []", "other.x.append(1)"),
        ("x = []", "return lambda self: self.x.append(1)"),
        ("x = []\ndef __init_subclass__(cls): cls.x.append(cls)", "return self.x"),
    ],
)
def test_a_correct_class_is_accepted(tmp_path: Path, body: str, statement: str) -> None:
    refuse_changed_class_attributes(class_with(tmp_path, body, statement))


class Line:
    tags: list[str] = []

    def tag(self) -> None:
        self.tags.append("gift")


class Order:
    def add(self) -> None:
        self.line = Line()


def test_a_class_with_a_faulty_part_is_not_deployed(island: LocalIsland) -> None:
    with pytest.raises(InvalidClass, match=r"`Line.tags`.*in __init__.*ClassVar"):
        island.actors("orders", Order)
    with pytest.raises(paxos_ray.UnknownObject):
        island.actors("orders").status()


def put(values: list[str]) -> None:
    values.append("rope")


@dataclass
class Base:
    articles = ["bag"]
    made = 0
    ids = itertools.count()
    cache: ClassVar[dict[int, int]] = {}
    model = None
    own: list[str] = field(default_factory=list)


class Cart(Base):
    def add(self) -> None:
        self.own.append("rope")
        put(self.articles)

    def fail(self) -> None:
        put(self.articles)
        raise KeyError

    @query
    def peek(self) -> None:
        put(self.articles)

    def count(self) -> None:
        cls = type(self)
        cls.made += 1

    def draw(self) -> None:
        list(zip("a", self.ids, strict=False))

    def note(self, notes: list[str] = [], change: bool = True) -> list[str]:
        if change:
            put(notes)
        return notes

    def share(self) -> Any:
        self.cache[1] = 1
        Cart.model = ["loaded"]
        return self.cache, self.model

    @workflow
    async def place(self) -> None:
        put(self.articles)
        await asyncio.sleep(1)

    @query
    def view(self) -> Any:
        return self.own, self.articles, self.made, str(self.ids), self.note(change=False)


UNCHANGED = [], ["bag"], 0, "count(0)", []


@pytest.fixture
def embedded(tmp_path: Path) -> Iterator[Any]:
    island = paxos_ray.embed("shop", storage=tmp_path)
    yield island
    island.shutdown()


@pytest.fixture(params=["island", "embedded"])
def carts(request: pytest.FixtureRequest) -> Any:
    return request.getfixturevalue(request.param).actors("carts", Cart)


def test_a_change_at_run_time_is_undone_and_fails_its_turn(carts: Any) -> None:
    names = {"add": "articles", "peek": "articles", "count": "made", "draw": "ids", "note": "notes"}
    for method, name in [*names.items()] * 2:
        with pytest.raises(ConstantChanged, match=f"{name}`.* undone.*in __init__"):
            getattr(carts["ann"], method)()
        assert carts["ann"].view() == carts["bob"].view() == UNCHANGED
    with pytest.raises(KeyError):
        carts["ann"].fail()
    assert carts["ann"].view() == UNCHANGED
    assert carts["ann"].share() == carts["bob"].share() == ({1: 1}, ["loaded"])
    assert carts.status().alarms == ()


def test_a_workflow_that_makes_a_change_pauses(carts: Any) -> None:
    run = carts["ann"].place.start()
    until(lambda: run.status().state == "paused", run.status)
    assert "`Base.articles`" in run.status().error
    assert carts["bob"].view() == UNCHANGED


def test_every_turn_that_overlaps_a_change_fails_even_on_another_host() -> None:
    first, second = (ClassGuard(survey_of(Cart), is_enforced=True) for _ in range(2))
    first.enter("guilty")
    put(Base.articles)
    second.enter("witness")
    for guard, turn in (second, "witness"), (first, "guilty"):
        with pytest.raises(ConstantChanged):
            guard.check(turn)
        guard.leave(turn)
        assert Base.articles == ["bag"]
    second.enter("later")
    second.check("later")
    second.leave("later")


def test_a_change_by_the_embedding_program_is_kept(embedded: Any) -> None:
    cart = embedded.actors("carts", Cart)["ann"]
    cart.view()
    Base.articles.append("box")
    try:
        assert cart.view()[1] == ["bag", "box"]
    finally:
        Base.articles.pop()


@pytest.fixture
def earlier_release(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("pickled_code", "own_code"):
        monkeypatch.setattr(f"paxos_ray.durable.states.{module}.is_guarded", lambda _: False)
    monkeypatch.setattr(Base, "articles", ["bag"])


@pytest.mark.usefixtures("earlier_release")
def test_an_island_of_an_earlier_level_gets_no_alarm(
    island: LocalIsland, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Store.changes["note_alarm"], "since", LEVEL + 1)
    carts = island.actors("carts", Cart)
    carts["ann"].add()
    assert "`Base.articles` has changed" in caplog.text
    assert carts.status().alarms == ()


@pytest.mark.usefixtures("earlier_release")
def test_the_code_of_an_earlier_release_keeps_running_with_an_alarm(island: LocalIsland) -> None:
    carts = island.actors("carts", Cart, hosts=1)
    carts["ann"].add()
    carts["ann"].peek()
    (alarm,) = carts.status().alarms
    assert "`Base.articles` has changed" in alarm
    assert island.actors("carts", Shelf).status().alarms == ()


class Shelf:
    def look(self) -> None:
        pass


@pytest.mark.parametrize("kind", ["random.Random", "numpy.random.default_rng"])
def test_actors_share_a_generator_only_if_it_is_unseeded(island: LocalIsland, kind: str) -> None:
    module, _, name = kind.rpartition(".")
    make = getattr(pytest.importorskip(module), name)

    class Dice:
        seeded = make(0)
        unseeded = make()

        def roll(self, name: str) -> float:
            return getattr(self, name).random()

    dice = island.actors("dice", Dice)[1]
    for _ in range(2):  # otherwise, each new host would repeat the same numbers
        assert dice.roll("unseeded") != dice.roll("unseeded")
        with pytest.raises(ConstantChanged, match=r"Dice\.seeded"):
            dice.roll("seeded")
