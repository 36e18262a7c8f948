"""The test mode for replicated classes accepts correct classes, and reports a flaw at the call that
has it.
"""

import asyncio
import pickle
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import paxos_ray
from paxos_ray import (
    CannotSnapshot,
    ConstantChanged,
    InvalidArgument,
    InvalidArguments,
    InvalidClass,
    QueryWrites,
    TooLarge,
    UnknownMethod,
)
from paxos_ray.testing import CopyLost, Diverged, NotCheckedFirst, Twice, twice, upgrade
from paxos_ray.testing.determinism.fork_server import fork_server
from paxos_ray.testing.determinism.pair import FORK_SERVERS, RENEWED_EVERY
from tests.machines.users import Careful, Cellar, Inventory, Item, OutOfStock
from tests.testing.determinism.flawed import (
    Alarm,
    Careless,
    Ends,
    Flawed,
    Forgets,
    Refused,
    Strange,
    Unmade,
)

ROOT = Path(__file__).resolve().parents[3]
LARGE = 20_000
"""With this many numbers, the state is too large to be pickled after each call."""


def until_diverged(call: Callable[[int], object]) -> Diverged:
    """Call the method until the copies differ."""
    for n in range(4 * RENEWED_EVERY):
        try:
            call(n)
        except Diverged as diverged:
            return diverged
    raise AssertionError("nobody noticed")


@pytest.mark.slow
def test_a_correct_class_passes() -> None:
    with twice(Inventory, "a", each=3) as shop:
        assert shop.add("a", n=2) == 5
        assert shop.reserve.remote("a", 4).result(timeout_s=1) == Item("a", 1)
        assert type(shop.reserve("a", 1)) is Item
        assert shop.tag("a", *"xyzuvw") == set("xyzuvw")
        with pytest.raises(OutOfStock, match="0 a left, 1 wanted"):
            shop.reserve("a", 1)
        assert shop.left("a") == 0
        assert shop.call(Inventory.left, "a").result() == 0
        drawn = shop.draw()
        assert drawn[1] != drawn[2]
        (event,) = shop.events()
        assert (event.key, event.value) == ("draw", {"drawn": 0})
        assert shop.events() == []
        for n in range(3 * RENEWED_EVERY):
            assert shop.add("b") == n + 1
        with pytest.raises(CannotSnapshot):
            shop.lock()
        with pytest.raises(QueryWrites):
            shop.writes()
        assert shop.left("b") == 3 * RENEWED_EVERY


def test_invalid_calls_are_rejected_without_damage() -> None:
    with twice(Careful) as careful:
        with pytest.raises(UnknownMethod, match="add"):
            careful.subtract(1)
        with pytest.raises(TooLarge):
            careful.add(1, bytes(3_000))
        with pytest.raises(InvalidArguments):
            careful.add(1, (each for each in ""))
        with pytest.raises(TypeError):
            careful.add.remote().result()
        with pytest.raises(ValueError, match="below"):
            careful.add(-1)
        with pytest.raises(paxos_ray.InvalidArgument):
            careful.advance(-1)
        with pytest.raises(paxos_ray.InvalidArgument):
            careful.client(lifetime_ms=0)
        assert careful.add(2) == 2
    with pytest.raises(InvalidClass):
        twice(int)
    with pytest.raises(Refused):
        twice(Unmade, 1)


def test_a_class_with_its_own_pickled_state_passes() -> None:
    with twice(Cellar) as cellar:
        for n in range(2 * RENEWED_EVERY):
            assert cellar.store("wine") == n + 1
        with pytest.raises(OutOfStock):
            cellar.store("broken")
        assert cellar.store("broken" + "!") == 1


def test_responses_can_be_awaited() -> None:
    async def work(shop: Twice[Inventory]) -> Any:
        response = await shop.add.submit("a", 2)
        return await response, await shop.left.remote("a"), shop.add.options(overload="raise")("a")

    with twice(Inventory, "a") as shop:
        assert asyncio.run(work(shop)) == (2, 2, 3)


FLAWS: list[tuple[str, tuple[Any, ...], str]] = [
    ("chance", (), ".items['a']['left']"),
    ("clock", (), ""),
    ("monotonic", (), ""),
    ("today", (), ".items['a']['day']"),
    ("unique", (), ".numbers[3].int"),
    ("order", ("one", "two", "three", "four", "five", "six"), "[0]"),
    ("order_kept", ("one", "two", "three", "four", "five", "six"), ".items"),
    ("address", (), ".numbers[3]"),
    ("text_hash", ("one",), ""),
    ("publishes", (), ""),
    ("guesses", (), ""),
]
"""A method with a flaw, its arguments, and where the copies differ."""


@pytest.mark.slow
@pytest.mark.parametrize(("method", "args", "path"), FLAWS, ids=[flaw[0] for flaw in FLAWS])
def test_a_flaw_is_reported_at_the_call_that_has_it(
    method: str, args: tuple[Any, ...], path: str
) -> None:
    flawed = twice(Flawed)
    for n in range(3):
        assert len(flawed.fine(n)) == n + 1
    with pytest.raises(Diverged) as caught:
        getattr(flawed, method)(*args)
    diverged = caught.value
    assert (diverged.object, diverged.call, diverged.method, diverged.args_of_call) == (
        "Flawed",
        4,
        method,
        args,
    )
    assert diverged.path == path
    assert diverged.first != diverged.second
    assert f"Flawed.{method}(" in str(diverged)
    with pytest.raises(Diverged) as again:
        flawed.looks()
    assert again.value is diverged, "later calls raise the same error"
    with pytest.raises(Diverged):
        flawed.close()
    assert str(pickle.loads(pickle.dumps(diverged))) == str(diverged)


def test_an_exception_at_one_copy_only_is_found() -> None:
    flawed = twice(Flawed)
    caught = until_diverged(lambda n: flawed.raises.remote(f"name {n}"))
    assert "raised Refused: name" in caught.first + caught.second


def test_state_on_the_class_is_rejected_as_by_an_island() -> None:
    with twice(Flawed) as flawed:
        for _ in range(2):
            with pytest.raises(ConstantChanged, match=r"`Flawed\.seen`"):
                flawed.shared("name")
        assert flawed.looks() == 0
    assert Flawed.seen == [], "the class of the test itself is never touched"


def test_every_change_of_a_large_constant_is_found() -> None:
    """On Ray, only a change of their size is detected."""
    flawed = twice(Flawed)
    with pytest.raises(ConstantChanged, match="global `LARGE` of module"):
        flawed.overwrites()
    with pytest.raises(ConstantChanged):
        flawed.close()


def test_an_incomplete_snapshot_is_found() -> None:
    forgets = twice(Forgets)
    assert forgets.add(1) == (1, 1)
    forgets.renew()
    with pytest.raises(Diverged) as caught:
        forgets.add(1)
    assert (caught.value.path, caught.value.first, caught.value.second) == ("[1]", "2", "1")


def test_a_snapshot_that_restores_another_state_is_found() -> None:
    strange = twice(Strange)
    caught = until_diverged(lambda _: strange.add(1))
    assert "saved and restored" in caught.what
    assert (caught.call, caught.path) == (RENEWED_EVERY, ".total")


def test_queries_do_not_use_up_the_checks_of_the_snapshot() -> None:
    strange = twice(Strange)
    caught = until_diverged(lambda n: strange.add(1) if (n + 1) % RENEWED_EVERY else strange.read())
    assert "saved and restored" in caught.what


@pytest.mark.slow
def test_flaws_of_a_large_object_are_found_immediately() -> None:
    for method, error in (("lock", CannotSnapshot), ("writes", QueryWrites)):
        flawed = twice(Flawed)
        flawed.fill(LARGE)
        assert flawed.looks() == LARGE
        with pytest.raises(error):
            getattr(flawed, method)()
        with pytest.raises(error):
            flawed.looks()


def test_checks_first_is_checked() -> None:
    careless = twice(Careless)
    assert careless.add(1) == 1
    with pytest.raises(NotCheckedFirst):
        careless.add(-1)
    with pytest.raises(NotCheckedFirst):
        careless.close()


def test_time_passes_only_by_calls_of_advance() -> None:
    with twice(Alarm, 100) as alarm:
        alarm.start()
        alarm.advance(99)
        assert alarm.state() == ([], True)
        alarm.advance(1)
        alarm.advance(250)
        assert alarm.state() == ([100, 200, 300], True)
    alarm = twice(Alarm, 100)
    with pytest.raises(Diverged, match="due at different times"):
        alarm.start(jitter=True)


def test_each_client_has_a_session_that_ends() -> None:
    with twice(Alarm, 10_000) as alarm:
        other = alarm.client(lifetime_ms=500)
        mine, others = alarm.start(), other.start()
        assert mine != others
        alarm.advance(501)
        assert alarm.state() == ([], False), "the owner's session has ended"
        assert other.start() not in (mine, others), "it has another one now"


def test_the_creation_of_the_object_is_compared() -> None:
    with pytest.raises(Diverged) as caught:
        twice(Unmade)
    assert (caught.value.call, caught.value.method, caught.value.path) == (0, "__init__", ".n")


def test_a_lost_copy_is_reported() -> None:
    ends = twice(Ends)
    with pytest.raises(CopyLost):
        ends.leave()
    with pytest.raises(CopyLost):
        ends.leave()
    with twice(Inventory, "a") as shop:
        assert shop.left("a") == 0, "other objects are not affected"


def test_objects_cannot_be_pickled_or_called_after_close() -> None:
    shop = twice(Inventory)
    with pytest.raises(TypeError):
        pickle.dumps(shop)
    shop.close()
    with pytest.raises(CopyLost, match="closed"):
        shop.add("a")


@pytest.mark.slow
def test_a_fork_server_that_has_died_is_replaced() -> None:
    for number in range(FORK_SERVERS + 1):
        fork_server(number).close()
    with twice(Inventory, "a", each=1) as shop:
        shop.renew()
        assert shop.left("a") == 1


@pytest.mark.slow
def test_classes_of_a_program_outside_of_the_repository_are_found(tmp_path: Path) -> None:
    """Ray is not loaded, and the output of a class does not disturb the copies."""
    program = tmp_path / "program.py"
    program.write_text(
        "import sys, paxos_ray\n"
        "from paxos_ray.testing import twice\n"
        "import beside\n"
        "@paxos_ray.replicated\n"
        "class Shop:\n"
        "    def __init__(self): self.sold = []\n"
        "    def sell(self, n): print('sold'); self.sold.append(beside.Sale(n)); return self.sold\n"
        "with twice(Shop) as shop:\n"
        "    for n in range(12): sales = shop.sell(n)\n"
        "assert type(sales[0]) is beside.Sale and len(sales) == 12\n"
        "sys.exit('ray' in sys.modules)\n"
    )
    (tmp_path / "beside.py").write_text("class Sale:\n    def __init__(self, n): self.n = n\n")
    ran = subprocess.run([sys.executable, program], cwd=ROOT, capture_output=True, text=True)
    assert (ran.returncode, ran.stderr) == (0, "")


@paxos_ray.replicated
class Desk:
    def __init__(self, cls: str = "") -> None:
        self.cls = cls

    def hold(self, who: str, timeout_s: float = 1.0) -> tuple[str, float]:
        return who, timeout_s

    def names(desk, self: int, method: int) -> tuple[str, int, int]:  # noqa: N805
        return desk.cls, self, method


def test_arguments_may_have_any_name() -> None:
    with twice(Desk, cls="first") as desk:
        assert desk.hold("ann", timeout_s=5) == ("ann", 5)
        assert desk.names(self=1, method=2, timeout_s=60) == ("first", 1, 2)
        assert desk.call(Desk.names, self=1, method=2).result() == ("first", 1, 2)
        assert desk.call(method=Desk.hold, who="bob").result() == ("bob", 1.0)
    with twice(cls=Desk) as desk:
        assert desk.names(1, 2) == ("", 1, 2)


def test_an_upgrade_needs_a_result_of_twice() -> None:
    with pytest.raises(InvalidArgument, match="takes a result of `twice`"):
        upgrade(Alarm, Alarm)  # type: ignore[arg-type]


def test_an_upgrade_is_tried_on_both_copies() -> None:
    with twice(Inventory, "a", each=2) as stock:

        def count(stock: Any) -> None:
            stock.items = len(stock.items)

        assert stock.left("a") == 2
        counted = upgrade(stock, Counted, count)
        assert counted.count() == 1

    def order(stock: Any) -> None:
        stock.items = list({"rope", "sail", "mast", "keel", "deck"})

    with pytest.raises(Diverged, match=r"call 1, Inventory\.upgrade"):
        upgrade(twice(Inventory), Counted, order)


@paxos_ray.replicated
class Counted:
    def __init__(self) -> None:
        self.items = 0

    def count(self) -> int:
        return self.items
