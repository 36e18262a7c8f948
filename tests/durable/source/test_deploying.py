"""An application deploys as it is: its modules run, and their variables are not stored."""

import pickle
import sys
from decimal import Decimal
from types import ModuleType
from unittest import mock

import pytest

import paxos_ray
from paxos_ray import InvalidArgument, InvalidClass, MigrationFailed, Source
from tests.durable.runs import reaches
from tests.durable.source.projects import stored_bytes
from tests.support.soon import SOON_S

MODELS = """
from sqlalchemy import StaticPool, create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker

class Base(DeclarativeBase):
    pass

class User(Base):
    __tablename__ = "users"
    id: Mapped[int] = mapped_column(primary_key=True)

engine = create_engine("sqlite://", poolclass=StaticPool, connect_args={"check_same_thread": False})
Base.metadata.create_all(engine)
Session = sessionmaker(engine, expire_on_commit=False)
"""

ONE_STEP = """
import paxos_ray
{top}

def work():
    return {result}

class Order:
    @paxos_ray.workflow
    async def place(self):
        result = await paxos_ray.step(work)
        await paxos_ray.context().receive("go")
        return result
"""


def one_step(project, result, top=""):
    return project.release({"shop/orders.py": ONE_STEP.format(top=top, result=result)})


def through_a_kill(island, run):
    reaches(run, "waiting")
    island.kill_hosts()
    run.signal("go")
    return run.result(SOON_S)


@pytest.mark.parametrize(
    "top",
    [
        "import threading; it = threading.Lock()",
        "import contextvars; it = contextvars.ContextVar('request')",
        "import httpx; it = httpx.Client()",
        "import prometheus_client; it = prometheus_client.Counter('a', 'b', registry=None)",
        "from opentelemetry.sdk.trace import TracerProvider; it = TracerProvider().get_tracer('a')",
        "from models import User as it",
        "from models import Session as it",
    ],
)
def test_a_module_with_a_client_needs_no_option(island, project, top, caplog):
    project.release({"models.py": MODELS}, "models")
    shop = one_step(project, "id(it)", top)
    run = island.actors("orders", shop.Order)[1].place.start()
    assert through_a_kill(island, run) == id(shop.it)
    assert "deployed from source, because" in caplog.text


def test_a_step_returns_a_row(island, project):
    project.release({"models.py": MODELS}, "models")
    top = """
from models import Session, User
def add():
    with Session.begin() as session:
        session.add(user := User())
    return user"""
    shop = one_step(project, "add()", top)
    user = through_a_kill(island, island.actors("orders", shop.Order)[1].place.start())
    assert (type(user), user.id) == (shop.User, 1)


@pytest.mark.parametrize("is_early", [False, True])
def test_the_mock_of_a_test_is_called(island, project, is_early):
    shop = one_step(project, "charge(5)", "def charge(euros): raise AssertionError")
    if not is_early:
        island.actors("orders", shop.Order, source=True)
    with mock.patch("shop.orders.charge", return_value="paid") as charge:
        orders = island.actors("orders", shop.Order, source=True)
        assert through_a_kill(island, orders[1].place.start()) == "paid"
    charge.assert_called_once_with(5)
    assert orders.status().version == 1


def test_a_mock_reaches_a_group_whose_class_has_other_files_in_another(island, project):
    shop = one_step(project, "charge()", "def charge(): raise AssertionError")
    orders = island.actors("orders", shop.Order, source=True)
    (project.folder / "shop/notes.txt").touch()
    island.actors("others", shop.Order, source=True)
    island.kill_hosts()
    with mock.patch("shop.orders.charge", return_value="paid"):
        assert through_a_kill(island, orders[1].place.start()) == "paid"


@pytest.mark.parametrize("autospec", [None, True])
def test_a_mock_of_the_actors_own_method_is_called(island, project, autospec):
    shop = project.release({"shop/orders.py": "class Order:\n def pay(self): return 'real'"})
    order = island.actors("orders", shop.Order, source=True)[1]
    with mock.patch.object(shop.Order, "pay", return_value="mock", autospec=autospec):
        assert order.pay() == "mock"
        island.kill_hosts()
        assert order.pay() == "mock"
    assert order.pay() == "real"


SECRETS = """
import collections, dataclasses, os, paxos_ray
from paxos_ray import context, step

KEY = os.environ["SHOP_KEY"]

@dataclasses.dataclass
class Item:
    def sign(self):
        return len(KEY)

class Declined(Exception):
    def __init__(self):
        super().__init__(len(KEY))

def local():
    class Local:
        def sign(self):
            return len(KEY)
    return Local()

def work(item):
    context().checkpoint(item)
    context().emit(item)
    return item, local(), lambda: len(KEY)

def decline():
    raise Declined()

class Order:
    def __init__(self, item):
        self.items = paxos_ray.DurableList([item, local()])
        self.counts = collections.defaultdict(lambda: len(KEY))
        self.function = local

    def note(self, item, key=KEY):
        self.item = item
        return self.counts[len(self.counts)], self.items[1].sign()

    @paxos_ray.workflow
    async def place(self, item):
        await step(work, item)
        await step.options(detached=True)(work, item)
        try:
            await step(decline)
        except Declined:
            context().emit(item)
        context().island.actors("orders")[2].note.options(delay_ms=10**9).send(item)
        self.item = await context().receive("go")
        return item

    @paxos_ray.workflow
    async def fail(self):
        raise Declined()
"""


def test_no_stored_value_has_a_global_variable(island, project, monkeypatch):
    monkeypatch.setenv("SHOP_KEY", "sk-secret")
    shop = project.release({"shop/orders.py": SECRETS})

    class Special(shop.Item):
        pass

    order = island.actors("orders", shop.Order, source=True, args=[shop.Item()])[1]
    run = order.place.start(shop.Item())
    reaches(run, "waiting")
    island._client.callers["orders"].about = None  # as in a task that has got only this handle
    run.signal("go", shop.Item())
    assert run.result(SOON_S) == shop.Item()
    with pytest.raises(shop.Declined):
        order.fail()
    island.kill_hosts()
    assert order.note(Special()) == (9, 9)
    assert b"Declined" in stored_bytes(island)
    assert b"sk-secret" not in stored_bytes(island)


def test_an_application_deploys_its_new_groups_from_source(island, project, monkeypatch):
    monkeypatch.setenv("SHOP_KEY", "sk-secret")
    top = "import os\nKEY = os.environ['SHOP_KEY']\nclass Mail:\n def sign(self): return len(KEY)"
    shop = one_step(project, "paxos_ray.context().island.actors('mail', Mail)[1].sign()", top)
    run = island.actors("orders", shop.Order, source=True)[1].place.start()
    assert through_a_kill(island, run) == 9
    assert b"sk-secret" not in stored_bytes(island)


@pytest.mark.parametrize(
    "top",
    ["it = bytes(5 << 20)", "import httpx; it = httpx.HTTPStatusError('', request=0, response=0)"],
)
def test_a_pickle_that_is_too_large_or_does_not_load_names_the_option(island, project, top):
    shop = one_step(project, "id(it)", top)
    with pytest.raises((InvalidClass, paxos_ray.TooLarge), match="source=True"):
        island.actors("orders", shop.Order)
    run = island.actors("orders", shop.Order, source=True)[1].place.start()
    assert through_a_kill(island, run) == id(shop.it)


def test_only_files_and_arguments_make_a_version(island, project, monkeypatch):
    versions = []
    for key, prompt, argument in ("a", "1", 1), ("b", "1", 1), ("b", "2", 1), ("b", "2", 2):
        monkeypatch.setenv("SHOP_KEY", key)
        shop = project.release({"shop/orders.py": SECRETS, "shop/prompt.txt": prompt})
        args = [(shop.Item(), shop.local, argument)]
        group = island.actors("o", shop.Order, source=True, args=args, downgrade=argument == 2)
        versions.append(group.status().version)
    assert versions == [1, 1, 2, 3]


CART = """
import collections, enum, typing, paxos_ray

class Size(enum.Enum):
    {0} = 1
    {1} = 2

class Line(typing.NamedTuple):
    {0}: int
    {1}: int

def default():
    return {2}

def double(line):
    return line._replace(small=2 * line.small)

class Cart:
    def __init__(self):
        self.values = Size.small, Line(small=1, large=9), collections.defaultdict(default)
        self.lines = paxos_ray.DurableList([self.values[1]])

    def read(self):
        size, line, counts = self.values
        assert size is Size.small and line == self.lines[0] == Line(small=1, large=9)
        return counts[len(counts)]

    @paxos_ray.workflow
    async def pay(self):
        line = await paxos_ray.step(double, self.values[1])
        await paxos_ray.context().receive("go")
        return type(line) is Line, line.small
"""


@pytest.mark.parametrize("ways", [(False, True), (True, True), (True, False)])
def test_states_and_runs_get_the_new_classes(island, project, ways):
    first = project.release({"shop/orders.py": CART.format("small", "large", 1)})
    carts = island.actors("carts", first.Cart, source=ways[0])
    assert carts[1].read() == 1
    reaches(run := carts[2].pay.start(), "waiting")
    second = project.release({"shop/orders.py": CART.format("large", "small", 2)})
    assert paxos_ray.check_runs(carts, second.Cart, source=ways[1]).has_passed
    island.actors("carts", second.Cart, source=ways[1])
    assert carts[1].read() == 2
    assert through_a_kill(island, run) == (True, 2)


def test_a_group_goes_back_to_the_script_that_started_it(island, project, monkeypatch):
    monkeypatch.setitem(sys.modules, "__main__", script := ModuleType("__main__"))
    exec(CART.format("small", "large", 1), vars(script))
    assert island.actors("carts", script.Cart)[1].read() == 1
    shop = project.release({"shop/orders.py": CART.format("large", "small", 2)})
    assert island.actors("carts", shop.Cart, source=True)[1].read() == 2
    project.remove()
    assert island.actors("carts", script.Cart, downgrade=True)[1].read() == 1


def test_a_moved_class_needs_its_old_name(island, project):
    order = """
    from shop.{} import Line
    class Order:
        def __init__(self): self.line = Line()
        def read(self): return type(self.line) is Line
    """
    line = "class Line: pass"
    shop = project.release({"shop/orders.py": order.format("old"), "shop/old.py": line})
    assert island.actors("orders", shop.Order, source=True)[1].read()
    moved = {"shop/orders.py": order.format("new"), "shop/old.py": None, "shop/new.py": line}
    with pytest.raises(MigrationFailed, match=r"shop\.old does not define the class Line.*alias"):
        island.actors("orders", project.release(moved).Order)[1].read()
    shop = project.release({"shop/old.py": "from shop.new import Line"})
    assert island.actors("orders", shop.Order)[1].read()


@pytest.mark.parametrize("first_way", [None, True])
def test_an_old_program_does_not_put_its_code_back(island, project, first_way, caplog):
    island.actors("orders", one_step(project, 1).Order, source=first_way)
    island.actors("orders", one_step(project, 2).Order, source=True)
    old = one_step(project, 1).Order
    orders = island.actors("orders", old, source=first_way)
    assert "have newer code" in caplog.text
    assert through_a_kill(island, orders[1].place.start()) == 2
    island.actors("orders", old, source=first_way, downgrade=True)
    assert through_a_kill(island, orders[1].place.start()) == 1


@pytest.mark.parametrize("options", [Source(exclude="*.txt"), Source(include="new.yaml")])
def test_an_old_program_is_known_after_the_choice_of_files_has_changed(island, project, options):
    project.write({"shop/notes.txt": "", "new.yaml": ""})
    island.actors("orders", one_step(project, 1).Order, source=True)
    island.actors("orders", one_step(project, 2).Order, source=options)
    project.write({"new.yaml": None})
    assert island.actors("orders", one_step(project, 1).Order, source=True).status().version == 2


def test_a_change_of_only_an_included_file_is_a_release(island, project):
    for version, source in enumerate([True, Source(include="new.yaml"), True], 1):
        project.write({"new.yaml": str(version)})
        orders = island.actors("orders", one_step(project, 1).Order, source=source)
        assert orders.status().version == version


def test_a_group_keeps_its_choice_of_files(island, project):
    shop = one_step(project, 1)
    notes = project.folder / "shop/notes.txt"
    notes.write_text("a")
    island.actors("orders", shop.Order, source=Source(exclude="*.txt"))
    notes.write_text("b")
    ways = None, True, Source()
    assert [island.actors("orders", shop.Order, source=w).status().version for w in ways] == [
        1,
        1,
        2,
    ]


def test_mistakes_deploy_nothing(island, project):
    class Local:
        def read(self):
            pass

    shop = one_step(project, "lock", "import threading; lock = threading.Lock()")
    for cls, source, error, text in [
        (Local, True, InvalidClass, "function"),
        (shop.Order, False, InvalidClass, "cannot be pickled.*source=True"),
        (shop.Order, "shop", InvalidArgument, "source must be"),
        (shop.Order, Source(shared="shop"), InvalidArgument, "cannot be shared"),
        (None, True, InvalidArgument, "need the class"),
    ]:
        with pytest.raises(error, match=text):
            island.actors("orders", cls, source=source)
    with pytest.raises(paxos_ray.UnknownObject):
        island.actors("orders")


VALUES = """
import attrs, dataclasses, enum, pydantic, typing

class Model(pydantic.BaseModel):
    value: int
    _note: str = "private"

@dataclasses.dataclass
class Data:
    value: int

@dataclasses.dataclass(frozen=True, slots=True)
class Frozen:
    value: int

@attrs.define
class Attrs:
    value: int

class Tuple(typing.NamedTuple):
    value: int

class Number(enum.IntEnum):
    SEVEN = 7

class Bits(enum.Flag):
    A, B, C = 1, 2, 4

class Base(KeyError):
    pass

class Declined(Base):
    pass

VALUES = [Model(value=7), Data(7), Frozen(7), Attrs(7), Tuple(7), Number.SEVEN, Bits(7)]
"""


def test_a_program_without_the_application_reads_values_and_passes_them_on(project):
    from paxos_ray.machines.user_code.applications import Application
    from paxos_ray.machines.user_code.by_value import Catalogue, pack
    from paxos_ray.machines.user_code.changed_classes import unpack_result

    shop = project.release({"shop/orders.py": VALUES})
    packed = pack((shop.VALUES, shop.Declined("no")), Catalogue({}, Application(["shop"])))
    project.remove()
    values, error = unpack_result(packed)
    assert [each.value for each in values] == [7] * 7
    assert (repr(error), isinstance(error, KeyError)) == ("Declined('no')", True)
    passed_on = pack(values)
    shop = project.release({"shop/orders.py": VALUES})
    assert pickle.loads(passed_on) == shop.VALUES


def test_the_first_call_of_a_passed_handle_outlasts_an_outage(island):
    class Account:
        def double(self, amount):
            return 2 * amount

    double = island.actors("accounts", Account)[1].double
    island._client.callers["accounts"].about = None  # as in a task that has got only this handle
    with island.without_quorum():
        response = double.remote(Decimal(2))
    assert response.result(SOON_S) == 4
