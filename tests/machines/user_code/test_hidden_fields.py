"""Fields with `repr=False` are found in a class and in its pickle."""

from dataclasses import dataclass, field
from enum import Enum
from functools import cached_property
from typing import Annotated

import attrs
import pydantic
import pytest

from paxos_ray.machines.user_code.by_value import pack_class
from paxos_ray.machines.user_code.layouts import hidden_fields, hidden_fields_in


@dataclass(frozen=True, slots=True)
class Data:
    user: str
    token: str = field(repr=False)


class Derived(Data):
    pass


@attrs.define
class Attrs:
    user: str = attrs.field(repr=str.upper)
    token: str = attrs.field(repr=False)


class Model(pydantic.BaseModel):
    user: str
    token: Annotated[str, pydantic.Field(repr=False)]


class Computed(pydantic.BaseModel):
    @pydantic.computed_field(repr=False)
    @cached_property
    def token(self) -> str:
        return ""


@pydantic.dataclasses.dataclass
class Validated:
    user: str
    token: str = pydantic.Field(repr=False)


class Color(Enum):
    RED = 1


class Outer:
    inner = Data


@pytest.mark.parametrize("cls", [Data, Derived, Attrs, Model, Computed, Validated])
def test_a_hidden_field_is_found(cls):
    assert hidden_fields(cls) == hidden_fields_in(pack_class(cls)) == ("token",)


@pytest.mark.parametrize("cls", [Color, Outer, int])
def test_other_classes_have_none(cls):
    assert hidden_fields(cls) == hidden_fields_in(pack_class(cls)) == ()
