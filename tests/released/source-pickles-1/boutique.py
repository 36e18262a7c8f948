"""The application of the pickles in this folder."""

import enum
import os
import threading
from collections import defaultdict
from dataclasses import dataclass
from typing import Generic, TypeVar

from pydantic import BaseModel

RATE = 2 * 5
LOCK = threading.Lock()


class Size(enum.Enum):
    SMALL = 1


@dataclass
class Item:
    size: Size


def label(price, *, width=RATE // 2):
    return f"{price:>{width}}{os.sep}{'kg'!s}"


def add_labels(notes):
    with LOCK:
        notes += [(label(n * RATE), Item(Size.SMALL)) for n in (1, 2)]


def values(step):
    class Local:
        def total(self):
            return RATE + step

    return Item(Size.SMALL), label, defaultdict(lambda: RATE), lambda: step, Local()


def generated():
    @dataclass
    class Row:
        number: int

    return Row(1)


T = TypeVar("T")


class Page(BaseModel, Generic[T]):
    first: T


class Declined(Exception):
    pass


class Expired(Declined):
    pass


def derived():
    return Page[Size](first=Size.SMALL), Expired("card")
