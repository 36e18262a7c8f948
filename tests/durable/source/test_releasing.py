"""A release from source considers the files that its group has already."""

import sys
from types import SimpleNamespace

import pytest

from paxos_ray import InvalidClass, Source
from paxos_ray.durable.source import releasing, selection
from tests.durable.source.pinned import orders

pytestmark = pytest.mark.usefixtures("without_trial")

KEY = "-----BEGIN PRIVATE KEY-----\nMIIEvQ"
VERSIONED = {
    "shop/__init__.py": "from importlib.metadata import version\n__version__ = version('shop')",
    "shop-0.dist-info/METADATA": "Name: shop\nVersion: 1\n",
}


@pytest.fixture
def release(island, project, caplog):
    def release(files, source=True, name="orders"):
        caplog.clear()
        return island.actors(name, project.release(files).Order, source=source).status()

    return release


def test_a_group_keeps_a_key_that_it_has(release, caplog):
    first = release(orders() | {"shop/account.json": KEY})
    second = release({".gitignore": "*.json", "shop/other.json": KEY})
    assert (second.version, second.source) == (1, first.source)
    assert "names them: shop/account.json. " in caplog.text
    assert "outside: shop/other.json. " in caplog.text
    assert release({}, name="new").source != first.source


def test_only_new_code_must_name_its_ignored_data(release):
    first = release(orders() | {"shop/token.json": "{}"})
    assert release({".gitignore": "token.json"}).version == 1
    with pytest.raises(InvalidClass, match=r"shop/token\.json.*exclude"):
        release(orders(result="2"))
    assert release({}, Source(exclude="token.json")).source != first.source
    assert release(orders(), Source()).version == 2  # an outdated program still starts


def test_metadata_does_not_make_an_earlier_deployment_new_code(release, monkeypatch, caplog):
    with monkeypatch.context() as patch:
        patch.setattr(selection, "metadata_files", lambda *_: {})  # as in release 0.14
        first = release(orders() | VERSIONED)
    assert release({}).version == 1
    assert release({}, name="new").source != first.source
    assert release(orders(result="2")).version == 2
    assert release({"shop-0.dist-info/METADATA": "Name: shop\nVersion: 2\n"}).version == 3
    assert release(orders()).version == 3
    assert "have newer code" in caplog.text


def test_a_module_that_stays_pinned_is_named(release, caplog):
    files = orders("from shop.billing import charge", step="charge")
    files |= {"shop/billing.py": "def charge(): pass", "shop/models.py": "import shop.billing"}
    release(files, Source(shared="shop.models"))
    assert "steps: shop.billing (imported by shop.models). " in caplog.text
    release({}, Source(shared=["shop.models", "shop.billing"]))
    assert not caplog.text


@pytest.mark.parametrize(
    ("shared", "warning"),
    [
        ("shop.mail", "the shared shop.mail may read them: shop/forms/a.txt, shop/gone.txt. "),
        ("shop.models", "the shared shop.mail may read them: shop/forms/a.txt, shop/gone.txt. "),
        ("shop.forms", "their package is shared: shop/forms/a.txt. "),
        ("shop.plain", None),
        ((), None),
    ],
)
def test_changed_templates_that_reach_pinned_runs_are_named(release, caplog, shared, warning):
    files = {
        "shop/mail.py": "import jinja2",
        "shop/models.py": "from shop import mail",
        "shop/plain.py": "",
        "shop/forms/__init__.py": "",
    }
    data = dict.fromkeys(["shop/forms/a.txt", "shop/gone.txt", "shop/same.txt"], "100")
    release(orders() | files | data, Source(shared=shared))
    release(orders(result="2") | {"shop/new.txt": ""})
    assert not caplog.text
    release({"shop/forms/a.txt": "250", "shop/gone.txt": None})
    assert [warning in message for message in caplog.messages] == [True] * bool(warning)


def test_code_that_was_missing_its_metadata_gets_it_permanently(
    island, release, project, monkeypatch
):
    with monkeypatch.context() as patch:
        patch.setattr(selection, "metadata_files", lambda *_: {})
        release(orders() | VERSIONED)
    with monkeypatch.context() as patch:
        patch.setattr(releasing, "call_store", lambda *_: {"error": ("PackageNotFoundError",)})
        mended = release({})
    assert mended.version == release({}).version == 2
    assert release({"shop-0.dist-info/METADATA": "Name: shop\nVersion: 2\n"}).version == 3
    release(orders(result="2"))
    first = project.release(orders() | VERSIONED).Order
    assert island.actors("orders", first, downgrade=True).status().source == mended.source


@pytest.mark.parametrize("is_configured", [False, True])
def test_the_settings_of_django_say_which_files_it_reads(
    release, caplog, monkeypatch, is_configured
):
    engines = [{"DIRS": ["/app/shop/mails"]}, {}]
    settings = SimpleNamespace(configured=is_configured, TEMPLATES=engines, LOCALE_PATHS=["/a/po"])
    monkeypatch.setitem(sys.modules, "django.conf", SimpleNamespace(settings=settings))
    read = ["shop/jinja2/a", "shop/locale/a", "shop/mails/a", "shop/po/a", "shop/templates/b/a"]
    for price in "100", "250":
        release(orders() | dict.fromkeys([*read, "shop/data/templates"], price))
    assert [each.args[2].split(", ") for each in caplog.records] == [read] * is_configured
