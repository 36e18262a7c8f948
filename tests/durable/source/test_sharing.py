"""The modules that are shared because a shared one imports them."""

import pytest

from paxos_ray.durable.data.deployment_fields import SourceRecord
from paxos_ray.durable.source.sharing import pinned_modules, sharing_of
from paxos_ray.machines.user_code.imports.module_names import ModuleNames

RECORD = SourceRecord("", ["shop"], "shop.orders", "Order", [], [], ["shop.models"])


def modules(**texts):
    files = {f"shop/{name.replace('_in_', '/')}.py": text for name, text in texts.items()}
    others = dict.fromkeys(["shop/__init__.py", "shop/a.py", "shop/b.py", "shop/orders.py"], "")
    return ModuleNames({name: text.encode() for name, text in (others | files).items()})


def short(names):
    return " ".join(sorted(name.removeprefix("shop.") for name in names))


@pytest.mark.parametrize(
    ("texts", "shared"),
    [
        ({"models": "import shop.a"}, "a"),
        ({"models": "import json, shop.a as c, shop.absent"}, "a"),
        ({"models": "from shop import a, b"}, "a b"),
        ({"models": "from . import a", "__init__": "from . import a, b"}, "a"),
        ({"models": "from . import a", "__init__": "import shop.a as a, shop.b"}, "a"),
        ({"models": "import shop", "__init__": "from . import a"}, "a shop"),
        ({"models": "from shop import X", "__init__": "X = 1"}, "shop"),
        ({"models": "from shop import X", "__init__": "from .a import Y as X"}, "a"),
        ({"models": "from .a import X", "a": "from .b import X"}, "a b"),
        ({"models": "from .a import X", "a": "from .b import X", "b": "from .a import X"}, "a b"),
        ({"models": "def f():\n from .a import *"}, "a"),
        ({"models": "if t.TYPE_CHECKING:\n import shop.a\nelse:\n import shop.b"}, "b"),
        ({"models": "if DEBUG:\n import shop.a"}, "a"),
        ({"models": "from ... import a\nimport shop.b"}, "b"),
        ({"models": "import shop.a\nnot Python at all"}, ""),
        ({"models": "from shop.c import d", "c_in_d": "from .. import a"}, "a c.d"),
        ({"models_in___init__": "from . import c", "models_in_c": "from .. import a"}, "a"),
        ({"models": "", "models2": "import shop.a"}, ""),
    ],
)
def test_imports_are_followed(texts, shared):
    sharing = sharing_of(RECORD, modules(**texts))
    assert (short(sharing.shared), sharing.pinned) == (shared, {})


@pytest.mark.parametrize("text", ["class X: pass", "def X(): pass", "X = 1", "from os import X"])
def test_a_name_is_followed_through_stars(text):
    stars = "from .b import *\nfrom .c import *"
    texts = {"__init__": stars, "c": "from .a import *", "a": text}
    texts |= {"b": "from .b import *\nprint(X)", "models": "from shop import X"}
    assert short(sharing_of(RECORD, modules(**texts)).shared) == "a c"


def test_the_imports_of_a_pinned_module_are_not_shared():
    texts = {"models": "import shop.a", "a": "import shop.orders", "orders": "import shop.b"}
    sharing = sharing_of(RECORD, modules(**texts))
    assert sharing == ({"shop.a": "shop.models"}, {"shop.orders": "shop.a"})


@pytest.mark.parametrize(
    ("statement", "pinned"),
    [
        ("step(a.charge)", "a"),
        ("step(a.client.charge, b.Status.PAID)", "a"),
        ("step.options(attempts=b.N)(a.client.charge)", "a"),
        ("step(a.Client().charge)", "a"),
        ("step(a.HANDLERS[b.KIND])", "a"),
        ("step(lambda: a.charge(b.N))", "a"),
        ("step(partial(a.charge, b.N))", "a"),
        ("retrying(step, a.charge, b.total())", "a"),
        ("retrying(step, a.Client.charge)", "a"),
        ("step(b.passed_on)", "a b"),
        ("step(1), step(), print(a.client, b.total())", ""),
    ],
)
def test_the_modules_of_steps_are_pinned(statement, pinned):
    names = modules(
        flows=f"from paxos_ray import step\nfrom . import a, b\nasync def f():\n {statement}",
        a="def charge(): pass",
        b="from .a import charge as passed_on\ndef total(): pass",
    )
    assert short(pinned_modules(RECORD, names) - {"shop.flows", "shop.orders"}) == pinned


@pytest.mark.parametrize(
    ("text", "is_pinned"),
    [
        ("import paxos_ray as p\n@p.workflow(pinned=True)\nasync def f(): pass", True),
        ("from paxos_ray import *\n@workflow\nasync def f(): pass", True),
        ("from .a import run\nasync def f(): run(abs)", True),
        ("from paxos_ray.agents import PaxosDurability as P\nasync def f(): P()", True),
        ("import paxos_ray\nasync def f(): paxos_ray.steps, paxos_ray.context()", False),
        ("from other import step\nasync def f(): step(f)", False),
    ],
)
def test_the_modules_of_workflows_are_pinned(text, is_pinned):
    names = modules(flows=text, a="from paxos_ray import step as run")
    assert pinned_modules(RECORD, names) == {"shop.orders", *["shop.flows"] * is_pinned}
