"""Exceptions of users' classes, as callers get them."""

import copy
import os
import pickle
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any, ClassVar

import pytest

from paxos_ray.machines.classes.results import raised, returned, value_of
from paxos_ray.machines.errors import OperationFailed, RemoteTraceback
from paxos_ray.machines.replies import Reply, Status
from paxos_ray.machines.user_code.by_value import unpack
from paxos_ray.machines.user_code.exceptions import pack_raised

ROOT = Path(__file__).resolve().parents[3]


class Missing(Exception):
    """Its constructor takes two arguments, and `args` has one."""

    made = 0

    def __init__(self, article: str, left: int) -> None:
        Missing.made += 1
        super().__init__(f"only {left} {article} left")
        self.article, self.left = article, left


class Unknown(KeyError):
    """Its constructor accepts `args`, but makes a different message from them."""

    def __init__(self, article: str) -> None:
        super().__init__(f"no {article}")
        self.article = article


class Named(Exception):
    """Its constructor has keyword arguments only."""

    def __init__(self, *, article: str) -> None:
        super().__init__()
        self.article = article

    def __str__(self) -> str:
        return f"{self.article} is missing"


class Gone(OSError):
    def __init__(self, path: str, why: str, code: int) -> None:
        super().__init__(code, why, path)


class Unreadable(UnicodeDecodeError):
    def __init__(self, text: bytes) -> None:
        super().__init__("utf-8", text, 0, 1, "as announced")


class Slotted(Exception):
    __slots__ = ("__secret", "article")

    def __init__(self, article: str, secret: int) -> None:
        super().__init__("in slots")
        self.article, self.__secret = article, secret

    def secret(self) -> int:
        return self.__secret


class Several(ExceptionGroup[Exception]):
    def __new__(cls, article: str, errors: list[Exception]) -> Several:
        made = super().__new__(cls, f"all of {article}", errors)
        made.article = article
        return made

    article: str

    def __init__(self, article: str, errors: list[Exception]) -> None:
        super().__init__(f"all of {article}", errors)


class Registered(Exception):
    codes: ClassVar[list[int]] = []

    def __init_subclass__(cls, *, code: int) -> None:
        Registered.codes.append(code)


class Coded(Registered, code=7):
    def __init__(self, one: int, two: int) -> None:
        super().__init__(one + two)


class Abort(BaseException):
    """Is not caught by `except Exception`."""


class Locked(Exception):
    """Its message needs an attribute that cannot be pickled."""

    def __init__(self, article: str) -> None:
        super().__init__(article, threading.Lock())
        self.article, self.lock = article, threading.Lock()

    def __str__(self) -> str:
        return f"{self.article}: {self.lock.locked()}"


class Taciturn(Exception):
    """Has no message, because `str` raises."""

    def __str__(self) -> str:
        raise ValueError("no words")


def caught(error: BaseException) -> Any:
    """Return the exception that a caller gets for this one."""
    try:
        raise error
    except BaseException as present:  # noqa: BLE001
        reply = raised(present)
    with pytest.raises(Exception) as info:  # noqa: PT011 - any that comes
        value_of(pickle.loads(pickle.dumps(reply)))
    return info.value


def noted(error: Exception) -> Exception:
    error.add_note("a note")
    return error


@pytest.mark.parametrize(
    "error",
    [
        Missing("rope", 1),
        noted(Missing("rope", 1)),
        Unknown("rope"),
        Named(article="rope"),
        Gone("/rope", "cut", 2),
        Unreadable(b"rope"),
        Slotted("rope", 5),
        Several("rope", [ValueError("a"), Missing("sail", 2)]),
        ExceptionGroup("several", [ValueError("a"), Missing("sail", 2)]),
        Coded(1, 2),
        Abort("now"),
        Locked("rope"),
        ValueError("rope", threading.Lock()),
        Exception(threading.Lock()),
    ],
    ids=lambda error: type(error).__name__,
)
def test_an_exception_that_pickle_would_change_keeps_its_class_and_content(
    error: BaseException,
) -> None:
    made = Missing.made
    here = caught(error)
    assert isinstance(here, type(error))
    assert isinstance(here, OperationFailed)
    assert type(here).__qualname__ == type(error).__qualname__
    assert type(here).__module__ == type(error).__module__
    assert isinstance(here.__cause__, RemoteTraceback)
    for each in (here, pickle.loads(pickle.dumps(here)), copy.copy(here), caught(here)):
        assert type(each) is type(here)
        assert str(each) == str(error)
        assert repr(each.args).replace("'", "") == repr(error.args).replace("'", "")
        for name, value in vars(error).items():
            assert name == "lock" or getattr(each, name) == value
    assert Missing.made == made
    assert Registered.codes == [7]


def test_attributes_of_builtin_exceptions_and_slots_are_kept() -> None:
    gone, unreadable = caught(Gone("/rope", "cut", 2)), caught(Unreadable(b"rope"))
    assert (gone.errno, gone.strerror, gone.filename) == (2, "cut", "/rope")
    assert (unreadable.object, unreadable.reason) == (b"rope", "as announced")
    slotted = caught(Slotted("rope", 5))
    assert (slotted.article, slotted.secret()) == ("rope", 5)
    several = caught(Several("rope", [ValueError("a"), Missing("sail", 2)]))
    assert several.article == "rope"
    assert [error.left for error in several.split(Missing)[0].exceptions] == [2]


@pytest.mark.parametrize(
    "error",
    [ValueError("a", 1), KeyError("k"), FileNotFoundError(2, "no", "f"), OperationFailed("x")],
    ids=lambda error: type(error).__name__,
)
def test_an_exception_that_pickle_restores_is_of_exactly_its_class(error: Exception) -> None:
    here = caught(noted(error))
    assert type(here) is type(error)
    assert (here.args, str(here), vars(here)) == (error.args, str(error), vars(error))


@pytest.mark.parametrize("error", [SystemExit(3), KeyboardInterrupt(), GeneratorExit("x")])
def test_an_exception_that_exits_a_process_does_not_stop_the_caller(error: BaseException) -> None:
    here = caught(error)
    assert type(here) is OperationFailed
    assert str(here) == f"{type(error).__name__}: {error}"


def test_an_exception_whose_str_fails_still_gets_a_message() -> None:
    here = caught(Taciturn())
    assert isinstance(here, Taciturn)
    assert str(here) == "Taciturn (its text cannot be made)"


def test_an_exception_of_an_unknown_class_is_named_once() -> None:
    reply = Reply(Status.RAISED, (b"", "Missing", "one left", "where", b"cnone\nx\n."))
    with pytest.raises(OperationFailed) as info:
        value_of(reply)
    assert str(info.value) == "Missing: one left"
    assert raised(Missing("rope", 1)).value[1:3] == ("Missing", "only 1 rope left")


def test_earlier_versions_can_read_the_same_exceptions() -> None:
    """They only unpickle it."""
    error = unpack(pack_raised(Unknown("rope")))
    assert type(error) is Unknown
    assert error.args == ("no rope",)


def test_exceptions_in_results_can_be_read() -> None:
    one, other = value_of(returned([Missing("rope", 1), Unknown("sail")]))
    assert isinstance(one, Missing)
    assert (one.left, str(one), str(other)) == (1, "only 1 rope left", "'no sail'")


SHOP = '''
import pickle, sys
from dataclasses import dataclass
import paxos_ray

class ShopError(Exception):
    pass

class OutOfStock(ShopError):
    def __init__(self, article, left):
        super().__init__(f"only {left} {article} left")
        self.article, self.left = article, left

class Closed(ShopError):
    """One without a constructor."""

@dataclass
class Item:
    article: str

@paxos_ray.replicated
class Shop:
    def sell(self, article):
        raise OutOfStock(article, 1)
    def close(self):
        raise Closed("for today")
    def show(self):
        return Item("rope")

def deploy():
    from paxos_ray.machines.classes.deployed_class import pack_for_deployment
    return pack_for_deployment(Shop)

def call(replies):
    from paxos_ray.machines.classes.results import value_of
    for reply, kind in zip(replies, (OutOfStock, Closed)):
        try:
            value_of(reply)
        except kind as error:
            assert isinstance(error, ShopError), type(error).__mro__
    assert value_of(replies[2]) == Item("rope")
    return "caught"

if __name__ == "__main__":
    given = pickle.loads(sys.stdin.buffer.read())
    sys.stdout.buffer.write(pickle.dumps(globals()[given[0]](*given[1:])))
'''

IMPORTS = """
import pickle, sys, shop
given = pickle.loads(sys.stdin.buffer.read())
sys.stdout.buffer.write(pickle.dumps(getattr(shop, given[0])(*given[1:])))
"""

CITIZEN = """
import pickle, sys
from paxos_ray.machines.classes.deployed_class import DeployedClass
from paxos_ray.machines.classes.results import raised, returned
given = pickle.loads(sys.stdin.buffer.read())
shop = DeployedClass(*given).cls()
replies = []
for method in (shop.sell, shop.close, shop.show):
    try:
        replies.append(returned(method(*["rope"][: method == shop.sell])))
    except Exception as error:
        replies.append(raised(error))
sys.stdout.buffer.write(pickle.dumps(replies))
"""


@pytest.mark.slow
@pytest.mark.parametrize("deployed_by", ["program", "import"])
@pytest.mark.parametrize("called_by", ["program", "import"])
def test_an_exception_of_any_module_is_caught_in_another_process(
    tmp_path: Path, deployed_by: str, called_by: str
) -> None:
    (tmp_path / "shop.py").write_text(SHOP)
    (tmp_path / "imports.py").write_text(IMPORTS)
    (tmp_path / "citizen").mkdir()
    (tmp_path / "citizen" / "citizen.py").write_text(CITIZEN)

    def run(program: str, *arguments: Any) -> Any:
        done = subprocess.run(
            [sys.executable, tmp_path / program],
            input=pickle.dumps(arguments),
            env={**os.environ, "PYTHONPATH": str(ROOT)},
            capture_output=True,
            check=False,
        )
        assert done.returncode == 0, done.stderr.decode()
        return pickle.loads(done.stdout)

    programs = {"program": "shop.py", "import": "imports.py"}
    replies = run("citizen/citizen.py", *run(programs[deployed_by], "deploy"))
    assert run(programs[called_by], "call", replies) == "caught"
