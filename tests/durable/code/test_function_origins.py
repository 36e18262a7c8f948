"""A function is known by its place or by its code."""

import json
import sys
from types import ModuleType

import pytest

from paxos_ray.durable.code.function_origins import Origin, OriginReader


class Actor:
    pass


def origin_of(function, actor=Actor):
    (packed,) = OriginReader(actor).read([function])
    return Origin(*packed)


@pytest.fixture
def module(monkeypatch):
    def module(name, source):
        monkeypatch.setitem(sys.modules, name, ModuleType(name))
        exec(source, vars(sys.modules[name]))
        return sys.modules[name]

    return module


@pytest.mark.parametrize(
    "source",
    [
        "def send(): return 'WAY'",
        "def send(way='WAY'): pass",
        "SETTINGS = {'way': ['WAY']}\ndef send(): return SETTINGS",
        "class Client: way = 'WAY'\ndef send(): return Client()",
        "import argparse\nclient = argparse.Namespace(way='WAY')\ndef send(): return client",
        "import functools\nsend = (lambda way: functools.wraps(send)(lambda: way))('WAY')",
        "import ray\n@ray.remote\ndef send(): return 'WAY'\nsend = send.remote",
        "import ray\n@ray.remote\ndef send(): return 'WAY'\nsend = send.options(name='a').remote",
        "ALL = []\nALL += [ALL] * 200\nway = 'WAY'\ndef send(): return ALL, way",
    ],
)
def test_only_equal_code_has_moved(module, source):
    def origin(name, way):
        return origin_of(module(name, "def send(): pass\n" + source.replace("WAY", way)).send)

    first = origin("emails", "mail")
    assert origin("letters", "mail").succeeds(first)
    assert origin("emails", "html").succeeds(first)
    assert not origin("sms", "sms").succeeds(first)


def test_a_client_that_is_made_at_its_first_use_does_not_count(module):
    source = "client = None\ndef send():\n    global client\n    client = client or object()"
    used = module("emails", source)
    used.send()
    assert origin_of(module("letters", source).send).succeeds(origin_of(used.send))


def test_a_function_can_change_while_the_module_of_its_actor_is_renamed(module):
    old = module("script", "class Shop: pass\ndef send(): return 1")
    new = module("shop", "class Shop: pass\ndef send(): return 2")
    assert origin_of(new.send, new.Shop).succeeds(origin_of(old.send, old.Shop))


def test_a_library_can_move_and_change_a_function():
    assert origin_of(json.dumps).succeeds(Origin("json._api", "dumps", False, b"other"))


def test_a_library_can_have_two_functions_of_one_name():
    from email import base64mime, quoprimime

    assert not origin_of(base64mime.decode).succeeds(origin_of(quoprimime.decode))
