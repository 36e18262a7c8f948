"""The source code of the user's classes, and of the installed module that they need."""

import sys
from types import ModuleType
from typing import Any, NamedTuple

LIBRARY = """
import paxos_ray

def price(number):
    return number

@paxos_ray.replicated
class Meter:
    def __init__(self):
        self.numbers = []

    def add(self, number):
        self.numbers.append(number)

    @paxos_ray.query
    def read(self):
        return self.numbers
"""

CHANGED_LIBRARY = LIBRARY.replace("number):", "number, unit):")
"""A release of it with which no call in the log can be repeated."""

_APPLICATION = """
from dataclasses import dataclass

import pydantic

import paxos_ray
import {library} as library
from paxos_ray import context

UPGRADES = {upgrades}

{note}
    number: int

@paxos_ray.replicated
class Diary:
    def __init__(self):
        self.waiting, self.done, self.migrations, self.beats = [], [], 0, 0
        if {beating}:
            context().every(100, self.beat)

    def add(self, number):
        self.waiting.append(number)
        context().after(number % 4 * 50, self.finish, number)

    def finish(self, number):
        self.waiting.remove(number)
        self.done.append(Note(number=number))

    def beat(self):
        self.beats += 1

    @paxos_ray.query
    def read(self):
        return None if self.waiting else sorted(note.number for note in self.done)

    @paxos_ray.query
    def upgrades(self):
        return UPGRADES, self.migrations

def migrate(diary, release={upgrades}):  # an unchanged migration would not run again
    diary.migrations += 1

@paxos_ray.replicated
class Till:
    def __init__(self):
        self.numbers = []

    def add(self, number):
        self.numbers.append(library.price(number))

    @paxos_ray.query
    def read(self):
        return self.numbers
"""

_DATACLASS = "@dataclass(frozen=True, slots=True)\nclass Note:"
_MODEL = "class Note(pydantic.BaseModel):"


class Application(NamedTuple):
    """The user's own module.

    - `library`: the name of the installed module.
    - `pydantic`: whether the diary holds pydantic models, and not dataclasses.
    - `beating`: whether the diary has a repeating timer, so that the log never rests.
    """

    library: str
    pydantic: bool
    beating: bool

    def load(self, upgrades: int) -> Any:
        """Import the module as it is after this number of upgrades."""
        module = sys.modules["application"] = ModuleType("application")
        note = _MODEL if self.pydantic else _DATACLASS
        source = _APPLICATION.format(upgrades=upgrades, note=note, **self._asdict())
        exec(compile(source, "application.py", "exec", dont_inherit=True), vars(module))
        return module
