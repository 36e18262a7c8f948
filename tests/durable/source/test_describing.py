"""The fields of a deployment from source."""

import threading

import pytest

from paxos_ray import InvalidArgument, InvalidClass, Source, TooLarge
from paxos_ray.durable.data.deployment_fields import SourceRecord, source_of
from paxos_ray.durable.source.pieces import SourceFiles
from paxos_ray.durable.source.releasing import describe_source

ORDERS = """
KEY = "sk-" + "secret"

class Order:
    def pay(self, key=KEY, raw=KEY.encode(), unit="cents", coded=b"cents", count=3): pass

class Other(Order): pass

def rate(): return {0}

class Tariff:
    def rate(self): return {0}

def local():
    class Local:
        def rate(self): return {0}
    return Local, lambda: {0}
"""
FILES = SourceFiles({"shop/orders.py": ORDERS.encode(), "helpers.py": b""})


@pytest.fixture
def shop(project):
    return project.release({"shop/orders.py": ORDERS.format(1)})


def fingerprint(cls, *args, files=FILES, **kwargs):
    return describe_source(cls, args, kwargs, Source(), files)["fingerprint"]


def test_the_record_has_the_options_which_are_no_part_of_the_fingerprint(shop):
    code = describe_source(shop.Order, (), {}, Source("a", "b", "helpers"), FILES)
    place = FILES.digest, ["helpers", "shop"], "shop.orders", "Order"
    assert source_of(code) == SourceRecord(*place, ["a"], ["b"], ["helpers"])
    assert code["fingerprint"] == fingerprint(shop.Order)
    pickled = "code", "companions", "related", "imports", "parts", "names", "ray_actors"
    assert not any(code[field] for field in pickled)


def test_the_files_the_class_and_the_arguments_make_the_fingerprint(shop):
    assert fingerprint(shop.Order, a=1, b=2) == fingerprint(shop.Order, b=2, a=1)
    different = {
        fingerprint(shop.Order),
        fingerprint(shop.Other),
        fingerprint(shop.Order, files=SourceFiles(FILES.contents | {"a.txt": b""})),
        fingerprint(shop.Order, shop.rate),
        fingerprint(shop.Order, shop.local),
        fingerprint(shop.Order, a=shop.rate),
    }
    assert len(different) == 6


def test_the_fingerprint_matches_earlier_releases(shop):
    code = describe_source(shop.Order, (1, shop.Tariff), {"a": shop.rate}, Source(), FILES)
    assert code["fingerprint"] == "36176fd25fce186ea735a15f023d3b42"
    assert code["outlines"] == ["482290e5a6187417485ada6a2ab7988d"]


def test_only_named_code_of_the_application_counts_by_its_name(project):
    found = []
    for rate in 1, 2:
        project.write({"other.py": ORDERS.format(rate)})
        shop = project.release({"shop/orders.py": "import other" + ORDERS.format(rate)})
        values = shop.rate, shop.Tariff, *shop.local(), shop.other.rate, shop.other.Tariff
        found.append([fingerprint(shop.Order, value) for value in values])
    assert [old == new for old, new in zip(*found, strict=True)] == [True] * 2 + [False] * 4


def test_a_default_that_no_file_has_is_not_stored(shop):
    _, defaults = describe_source(shop.Order, (), {}, Source(), FILES)["signatures"]["pay"]
    assert defaults == {"unit": "cents", "coded": b"cents", "count": 3}


def test_bad_arguments_and_a_shared_class_are_rejected(shop):
    with pytest.raises(InvalidClass, match="arguments of Order cannot be pickled: TypeError"):
        fingerprint(shop.Order, threading.Lock())
    with pytest.raises(TooLarge):
        fingerprint(shop.Order, bytes(5 << 20))
    with pytest.raises(InvalidArgument, match=r"shop\.orders cannot be shared"):
        describe_source(shop.Order, (), {}, Source(shared="shop.orders"), FILES)
