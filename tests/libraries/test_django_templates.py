"""Django is set up once in a process, so a release warns of its changed templates."""

import pytest

from paxos_ray import testing
from paxos_ray.durable.source import second_import
from tests.durable.source.pinned import ORDERS
from tests.durable.source.projects import project  # noqa: F401 - a fixture

conf = pytest.importorskip("django.conf")


@pytest.mark.parametrize(("is_set_up", "is_pinned"), [(True, True), (True, False), (False, True)])
def test_changed_templates_are_named(project, monkeypatch, caplog, is_set_up, is_pinned):  # noqa: F811
    monkeypatch.setattr(second_import, "check_second_import", lambda *_: None)  # it takes seconds
    monkeypatch.setattr(conf, "settings", conf.LazySettings())
    if is_set_up:
        conf.settings.configure(TEMPLATES=[{"DIRS": [project.folder / "shop/mails"]}, {}])
    text = ORDERS.format(top="", result="1", step="work").replace("True", str(is_pinned))
    data = "shop/templates/shop/a.html", "shop/mails/a.txt", "shop/prices.csv"
    with testing.island() as island:
        for price in "100", "250":
            shop = project.release({"shop/orders.py": text} | dict.fromkeys(data, price))
            island.actors("orders", shop.Order, source=True)
    warning = "once in a process: shop/mails/a.txt, shop/templates/shop/a.html. "
    assert [warning in each for each in caplog.messages] == [True] * (is_set_up and is_pinned)
