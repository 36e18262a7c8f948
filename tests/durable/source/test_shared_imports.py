"""A pinned run agrees with the shared modules about all that they import."""

import pytest

from paxos_ray import Source
from tests.durable.runs import reaches
from tests.durable.source.pinned import orders, result_after_release

pytestmark = pytest.mark.usefixtures("without_trial")

STATUS = "import enum\nStatus = enum.Enum('Status', 'OPEN PAID')\n"
PRICES = {"shop/prices.py": "PRICE = 100"}, {"shop/prices.py": "PRICE = 250"}


@pytest.mark.parametrize(
    ("imports", "files"),
    [
        ("from shop.status import Status", {"shop/status.py": STATUS}),
        ("from statuses import Status", {"statuses.py": STATUS}),
        ("from shop.kinds import Status", {"shop/kinds/__init__.py": STATUS}),
        ("from shop import Status", {"shop/__init__.py": STATUS}),
        ("from shop import *", {"shop/__init__.py": STATUS}),
        (
            "from . import Status",
            {
                "shop/__init__.py": "from .status import Status\nfrom .prices import PRICE",
                "shop/status.py": STATUS,
            },
        ),
    ],
)
def test_a_paid_invoice_is_not_charged(island, project, imports, files):
    top = f"{imports}\nfrom shop import models, prices\nimport shop.prices"
    result = "models.status == Status.PAID, prices.PRICE, shop.prices.PRICE, Status.PAID"
    models = {"shop/models.py": f"{imports}\nstatus = Status.PAID"}
    first = orders(top, result) | models | files | PRICES[0]
    *found, status = result_after_release(island, project, first, PRICES[1], shared="shop.models")
    assert (found, status.name) == ([True, 100, 100], "PAID")


def test_a_shared_package_file_keeps_its_names_and_its_submodules(island, project):
    files = {
        "shop/models.py": "import shop.tools",
        "shop/tools/__init__.py": "from .total import total\nfrom . import new",
        "shop/tools/total.py": "def total(): return 7",
        "shop/tools/own.py": "PRICE = 100",
        "shop/tools/new.py": "",
    }
    top = "import shop.tools.total, shop.tools.own, shop.models\nshop.tools.flag = 'set'"
    first = files | orders(top, "shop.tools.total(), shop.tools.own.PRICE, shop.tools.flag")
    second = {"shop/tools/own.py": "PRICE = 250"} | orders("import shop.tools.own, shop.models")
    found = result_after_release(island, project, first, second, shared="shop.models")
    assert found == (7, 100, "set")
    from shop import tools

    assert (tools.own.PRICE, tools.flag) == (250, "set")


def test_a_shared_package_file_lists_the_submodules_of_its_version(island, project):
    files = {"shop/models.py": "import shop.tools", "shop/tools/own.py": "PRICE = 100"}
    first = files | orders("import shop.tools.own, shop.models", "vars(shop.tools)['own'].PRICE")
    second = {"shop/tools/own.py": "PRICE = 250"}
    assert result_after_release(island, project, first, second, shared="shop.models") == 100


def test_the_module_of_a_step_stays_pinned(island, project):
    first = orders("from shop.billing import charge", step="charge") | PRICES[0]
    first["shop/billing.py"] = "from shop.prices import PRICE\ndef charge(): return PRICE"
    first["shop/models.py"] = "def later():\n from shop import billing, orders"
    assert result_after_release(island, project, first, PRICES[1], shared="shop.models") == 100


def test_a_step_of_only_the_earlier_version_stays_pinned(island, project):
    first = orders("from shop.billing import charge", step="charge")
    first |= {
        "shop/billing.py": "def charge(): return 100",
        "shop/models.py": "import shop.billing",
    }
    second = orders() | {"shop/billing.py": "def charge(): return 250"}
    assert result_after_release(island, project, first, second, shared="shop.models") == 100


def test_the_imports_of_the_current_version_count(island, project):
    first = orders("from shop import models, status", "models.paid() is status.Status.PAID")
    first |= {"shop/status.py": STATUS, "shop/models.py": ""}
    second = {"shop/models.py": "def paid():\n from .status import Status\n return Status.PAID"}
    assert result_after_release(island, project, first, second, shared="shop.models") is True


@pytest.mark.parametrize("has_run", [True, False])
def test_a_release_names_the_changed_shared_modules(island, project, caplog, has_run):
    files = {"shop/models.py": "from shop.status import Status", "shop/status.py": STATUS}
    first = project.release(orders("import shop.models, shop.prices") | files | PRICES[0])
    group = island.actors("orders", first.Order, source=Source(shared="shop.models"))
    if has_run:
        reaches(group[1].place.start(), "waiting")
    island.actors("orders", project.release(PRICES[1]).Order, source=True)
    assert caplog.messages == []
    second = project.release({"shop/status.py": STATUS.replace("PAID", "SETTLED")})
    island.actors("orders", second.Order, source=True)
    assert ["pinned runs of 'orders': shop.status. " in m for m in caplog.messages] == [
        True
    ] * has_run
