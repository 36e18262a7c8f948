"""Functions are pickled with their code."""

import pickle
import sys
from typing import Any

import cloudpickle
import pytest

from paxos_ray.machines.user_code import by_value, reducer
from paxos_ray.machines.user_code.by_value import pack_function
from paxos_ray.machines.user_code.loader import load_class


def test_a_function_is_sent_though_the_program_has_several_names(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    names = ("__mp_main__", "the_same_again")
    for name in names:
        monkeypatch.setitem(sys.modules, name, sys.modules["__main__"])
    monkeypatch.setattr(by_value, "is_user_module", names.__contains__)
    assert pickle.loads(pack_function(lambda: 7))() == 7


def test_the_file_of_a_method_is_sent_with_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """Tracebacks name it. Ray's own cloudpickle keeps it anyway."""

    class Desk:
        def write(self) -> None: ...

    monkeypatch.setattr(reducer, "_pickling", cloudpickle)
    came: Any = load_class(by_value.pack_class(Desk))
    assert came.write.__code__.co_filename == __file__
