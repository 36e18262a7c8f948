"""Edits of the code of an embedded island: between its starts, and in a notebook."""

import sys
import textwrap
from types import ModuleType

import pytest

import paxos_ray
from paxos_ray.durable.source.selection import select_files
from paxos_ray.machines.actors.calls import Store, query_of
from paxos_ray.storage.owner import owner_problem
from tests.support.soon import until

SHOP = """
import enum, threading, typing
import paxos_ray

class Size(enum.Enum):
    SMALL = 1

class Item(typing.NamedTuple):
    name: str
    size: Size

def label():
    return "first"

def shout(text):
    return text.upper()

class Cart:
    def add(self):
        self.item = Item("tea", Size.SMALL)
        self.format = shout

    def read(self):
        is_own = type(self.item) is Item and self.item.size is Size.SMALL and self.format is shout
        return self.item.name, is_own, label()

    @paxos_ray.workflow(pinned=True)
    async def pinned(self):
        await paxos_ray.context().receive("go")
        return await paxos_ray.step.options(detached=True)(label)

    @paxos_ray.workflow
    async def follows(self):
        before = await paxos_ray.step(label)
        await paxos_ray.context().receive("go")
        return before, await paxos_ray.step(label)
"""
EDITED = SHOP.replace('"first"', '"second"')
SWAPPED = EDITED.replace("    name: str\n    size: Size", "    size: Size\n    name: str")


def with_lock(text):
    locked = text.replace("def label():\n", "def label():\n  with lock:\n")
    return f"{locked}\nlock = threading.Lock()"


@pytest.fixture
def run_as(monkeypatch):
    """Runs source code as a new module, or in a given one."""

    def run_as(name, text, module=None):
        module = module or ModuleType(name)
        monkeypatch.setitem(sys.modules, name, module)
        exec(compile(text, "shop.py", "exec", dont_inherit=True), vars(module))
        return module

    return run_as


@pytest.fixture
def restart(embed):
    def restart():
        embed().shutdown()
        return embed()

    return restart


def begin(carts):
    runs = carts["p"].pinned.start(), carts["f"].follows.start()
    until(lambda: all(run.status().state == "waiting" for run in runs))
    return [(run.key, run.id) for run in runs]


def finish(carts, names):
    runs = [carts.run(*name) for name in names]
    for run in runs:
        run.signal("go")
    return [run.result(60) for run in runs]


@pytest.mark.parametrize("change", [str, with_lock])
def test_only_pinned_runs_keep_their_code(restart, run_as, change, caplog):
    runs = begin(restart().actors("carts", run_as("__main__", change(SHOP)).Cart))
    carts = restart().actors("carts", run_as("__main__", change(EDITED)).Cart)
    assert finish(carts, runs) == ["first", ("first", "second")]
    assert not caplog.records


def test_an_undone_edit_counts_and_withdraws_its_migration(restart, run_as, caplog):
    def rename(cart):
        cart.item = cart.item._replace(name="green tea")

    carts = restart().actors("carts", run_as("__main__", SHOP).Cart)
    carts["a"].add()
    carts["b"].add()
    carts = restart().actors("carts", run_as("__main__", EDITED).Cart, migrate=rename)
    assert carts["a"].read() == ("green tea", True, "second")
    restart().actors("carts", run_as("__main__", SWAPPED).Cart)
    carts = restart().actors("carts", run_as("__main__", SHOP).Cart)
    assert carts["b"].read() == ("tea", True, "first")
    (warning,) = caplog.messages
    assert "withdraws the migration rename" in warning


def test_a_cell_runs_twice(embed, run_as, caplog):
    island = embed()
    notebook = run_as("__main__", SHOP)
    carts = island.actors("carts", notebook.Cart)
    carts["a"].add()
    runs = begin(carts)
    island.actors("carts", run_as("__main__", SHOP, notebook).Cart)
    assert carts.status().version == 1
    assert carts["a"].read() == ("tea", True, "first")
    island.actors("carts", run_as("__main__", SWAPPED, notebook).Cart)
    assert carts["a"].read() == ("tea", True, "second")
    assert finish(carts, runs) == ["first", ("first", "second")]
    assert not caplog.records


def test_a_module_has_several_names(restart, run_as):
    versions = []
    for _ in range(2):
        island = restart()
        for name in ("__mp_main__", "shop_app", "__main__"):
            carts = island.actors("carts", run_as(name, SHOP).Cart)
            carts[name].add()
            assert carts["__mp_main__"].read() == ("tea", True, "first")
        versions.append(carts.status().version)
    assert versions[0] == versions[1]
    carts = restart().actors("carts", run_as("shop_app", SWAPPED).Cart)
    assert {carts[key].read() for key in carts} == {("tea", True, "second")}


def test_own_and_stored_code_read_each_other(restart, application):
    """A group that is used without its class runs the pickle, as a host on Ray does."""
    shop = application(SHOP)
    restart().actors("carts", shop.Cart)["own"].add()
    del sys.modules["edited_shop"]
    sys.path.pop(0)
    carts = restart().actors("carts")
    assert carts["own"].read() == ("tea", True, "first")
    carts["stored"].add()
    sys.modules["edited_shop"] = shop
    carts = restart().actors("carts", shop.Cart)
    assert carts["stored"].read() == ("tea", True, "first")
    assert carts.status().version == 1


def embedding(text):
    return text + textwrap.dedent("""
        import pathlib
        island = paxos_ray.embed("shop", storage=pathlib.Path(__file__).parent / "state")
        carts = island.actors("carts", Cart, source=True)
        """)


@pytest.fixture
def reload(application):
    """Stops the island of the application, and imports the application again."""
    islands = []

    def reload(text):
        if islands:
            islands.pop().shutdown()
        module = application(text)
        islands.append(module.island)
        return module

    yield reload
    islands.pop().shutdown()


def test_an_application_embeds_in_its_import_and_its_folder(reload, caplog):
    runs = begin(reload(embedding(SHOP)).carts)
    shop = reload(embedding(EDITED))
    assert finish(shop.carts, runs) == ["first", ("first", "second")]
    (warning,) = caplog.messages
    assert "afresh from its stored files: edited_shop (changed)" in warning
    for include in ([], ["edited_shop/**"], ["edited_shop/state/shop/.owner"]):
        files = select_files(shop.Cart, paxos_ray.Source(include=include))
        assert list(files.contents) == ["edited_shop/__init__.py"]


def test_many_edits_leave_no_old_code(reload):
    for number in range(3):
        shop = reload(embedding(SHOP.replace("first", f"edit {number}")))
    client = shop.island._client
    assert client.read(query_of("carts", Store.deployment_of, 3)).result()
    for version in (1, 2):
        with pytest.raises(paxos_ray.UnknownObject):
            client.read(query_of("carts", Store.deployment_of, version)).result()


LATER_NAMES = """
import paxos_ray

class Cart:
    def own_key(self):
        return island.actors("carts")[paxos_ray.context().key] == carts[1]

    @paxos_ray.workflow(pinned=True)
    async def total(self):
        await paxos_ray.context().receive("go")
        return await paxos_ray.step(prices["tea"].read), "first"

class Price:
    def read(self):
        return 3

island = paxos_ray.embed("shop", storage=STORAGE)
carts = island.actors("carts", Cart)
dormant = island._running.hosts.starts.is_dormant("carts")
prices = island.actors("prices", Price)
"""


def test_methods_use_the_island_and_handles_that_are_defined_later(reload, tmp_path, caplog):
    text = LATER_NAMES.replace("STORAGE", repr(str(tmp_path / "state")))
    shop = reload(text)
    assert shop.dormant
    assert shop.carts[1].own_key()
    run = shop.carts[1].total.start()
    until(lambda: run.status().state == "waiting")
    assert reload(text).carts.status().version == 1
    shop = reload(text.replace("first", "second"))
    until(lambda: not shop.island._running.hosts.starts.is_dormant("carts"))
    assert finish(shop.carts, [(1, run.id)]) == [(3, "first")]
    assert not caplog.records


def test_source_without_its_class_runs_as_stored_and_says_so(restart, application, caplog):
    restart().actors("carts", application(SHOP).Cart, source=True)["a"].add()
    assert restart().actors("carts")["a"].read() == ("tea", True, "first")
    assert not caplog.records
    application(EDITED)
    island = restart()
    assert island.actors("carts")["a"].read() == ("tea", True, "first")
    assert caplog.text.count("have changed: edited_shop/__init__.py") == 1


def test_an_undone_edit_of_source_counts(reload, caplog):
    reload(embedding(SHOP)).carts["a"].add()
    reload(embedding(EDITED))
    assert reload(embedding(SHOP)).carts["a"].read() == ("tea", True, "first")
    assert not caplog.records


def test_source_is_chosen_if_a_value_needs_it(embed, application):
    """The pickle of an argument has the code of its class, with the variables that this uses."""
    text = SHOP.replace("    size: Size\n", "    size: Size\n    def f(self): return label()\n")
    shop = application(with_lock(text) + "\nCart.put = lambda self, item: item.f()")
    carts = embed().actors("carts", shop.Cart)
    assert carts["a"].put(shop.Item("tea", shop.Size.SMALL)) == "first"
    assert carts.status().source


@pytest.mark.parametrize("source", [False, True])
def test_a_module_calls_its_actors_in_its_import(reload, source):
    """Other threads load the values, and must not wait for the end of that import."""
    text = embedding(SHOP + "\n    def echo(self, value):\n        return value\n")
    call = "\nitem = carts[1].echo.remote(Item('tea', Size.SMALL)).result(60)"
    call += "\nloud = carts[1].echo.remote(shout).result(60)('a')"
    shop = reload(text.replace("source=True", f"source={source}") + call)
    assert (shop.item.size, shop.loud) == (shop.Size.SMALL, "A")


def test_the_stored_modules_of_a_copy_do_not_start_the_original(application, embed, tmp_path):
    line = f"\nisland = paxos_ray.embed('shop', storage={str(tmp_path / 'state')!r})"
    shop = application(SHOP + line)
    shop.island.actors("carts", shop.Cart, source=True)["a"].add()
    backup = shop.island.backup(tmp_path).url
    shop.island.shutdown()
    del sys.modules["edited_shop"]
    carts = embed("incident", from_backup=backup, hold=False).actors("carts")
    with pytest.raises(paxos_ray.InvalidClass, match="stored code cannot start an island"):
        carts.scale(1)
    assert owner_problem(tmp_path / "state" / "shop") is None
