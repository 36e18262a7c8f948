"""Draws classes from ordinary Python, and makes the same calls on plain objects and on durable
actors that are loaded again at random. The results must be the same. Where they cannot be, a
warning must name the cause; and there must be no other warning.

python -m tests.durable.drawn_classes FIRST_SEED COUNT
"""

import gc
import logging
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from importlib import import_module
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from textwrap import dedent, indent
from typing import Any, NamedTuple

from paxos_ray import testing
from tests.durable import outside

CALLS = 30


class Trait(NamedTuple):
    """Source for the `module`, the `body` of a class, its constructor, and a `method` that takes
    the number `n`. `$` stands for a suffix that makes names unique. A trait that cannot keep its
    meaning has the part of its `warning` that names the cause."""

    init: str
    method: str
    module: str = ""
    body: str = ""
    warning: str = ""


_APPEND = "self.x$.append(n); return list(self.x$)"
_TOGGLE = "was = self.x$ {} A$; self.x$ = A$ if n % 2 else B$; return was"
_PLAIN = "class P$:\n    def __init__(self, n=0): self.n = n\n"
_FROZEN = "@dataclass(frozen=True)\nclass F$:\n    n: int\nA$, B$ = F$(1), F$(2)"
_LATE = "from MODULE import "
_NEW = (
    "class Cents$({}):\n    def __new__(cls, n): return super().__new__(cls, {})\nFEE$ = Cents$(1)"
)

TRAITS = (
    Trait("self.x$ = []", _APPEND),
    Trait("self.x$ = deque(maxlen=3)", _APPEND),
    Trait("self.x$ = date(2030, 1, 1)", "self.x$ += timedelta(n); return self.x$"),
    Trait("self.x$ = 0", "self.x$ = date(2030, 1, 1) if n % 2 else 'paxos_ray'; return self.x$"),
    Trait("self.x$ = defaultdict(lambda: [0])", "self.x$[n % 3][0] += n; return dict(self.x$)"),
    Trait("self.x$ = iter(range(99))", "return next(self.x$)"),
    # class attributes and default arguments
    Trait("pass", "self.x$ += n; return self.x$", body="x$ = 5"),
    Trait("pass", "return self.x$[n % 2]", body="x$: ClassVar[list] = [3, 4]"),
    Trait("self.x$ = []", _APPEND, body="x$ = []"),
    Trait("pass", "self.x$ = [*self.x$, n]; return self.x$", body="x$ = []"),
    Trait("pass", "return self.note$(n)", body="def note$(self, n, seen=[1]): return seen * n"),
    # constants
    Trait("self.x$ = A$", _TOGGLE.format("is"), "A$, B$ = Enum('E$', 'A B')"),
    Trait("self.x$ = A$", _TOGGLE.format("=="), "A$, B$ = 'open', 'closed'"),
    Trait("self.x$ = A$", _TOGGLE.format("=="), _FROZEN),
    Trait("self.x$ = A$", _TOGGLE.format("is"), _FROZEN, warning="`A$`"),
    Trait("self.x$ = A$", _TOGGLE.format("is"), "A$, B$ = 'is open', 'shut'", warning="`A$`"),
    Trait("self.x$ = A$", _TOGGLE.format("is"), "A$, B$ = object(), None", warning="`A$`"),
    Trait("self.x$ = A$", _TOGGLE.format("=="), _PLAIN + "A$, B$ = P$(), P$()", warning="`A$`"),
    Trait("self.x$ = A$", _TOGGLE.format("is"), "class A$: pass\nclass B$: pass"),
    Trait("self.x$ = A$", _TOGGLE.format("is"), "def A$(): pass\ndef B$(): pass"),
    Trait(
        "self.x$ = ALL$[0]",
        "was = ALL$.count(self.x$); self.x$ = ALL$[n % 2]; return was",
        _PLAIN + "ALL$ = (P$(), P$())",
        warning="`ALL$`",
    ),
    Trait("self.x$ = self.on$", "return self.x$ == self.on$", body="def on$(self): pass"),
    # properties
    Trait(
        "self.x$ = 0",
        "self.p$ += n; return self.p$",
        body="""
        @property
        def p$(self): return self.x$ // 2
        @p$.setter
        def p$(self, n): self.x$ = 2 * n""",
    ),
    Trait(
        "self.x$ = 0",
        "self.x$ += n; return self.p$",
        body="@cached_property\ndef p$(self): return self.x$",
    ),
    # aliased values
    Trait("self.x$ = self.y$ = []", "self.x$.append(n); return list(self.y$)"),
    Trait("self.x$ = {}; self.y$ = self.x$.keys()", "self.x$[n] = 1; return list(self.y$)"),
    Trait(
        "self.x$ = {}; self.y$ = MappingProxyType(self.x$)", "self.x$[n] = 1; return len(self.y$)"
    ),
    Trait("self.x$ = P$(self)", "return self.x$.n is self", _PLAIN),
    Trait(
        "self.x$ = P$(); self.y$ = {self.x$: 0}",
        "self.y$[self.x$] += n; return self.y$[self.x$]",
        _PLAIN,
    ),
    Trait("self.x$ = []; self.y$ = self.x$.append", "self.y$(n); return list(self.x$)"),
    # late imports, from the module itself
    Trait("self.x$ = E$.A", _LATE + "E$; return self.x$ is E$.A", "class E$(Enum): A = 1"),
    Trait(_LATE + "F$; self.x$ = F$(1)", "return self.x$ == A$", _FROZEN),
    Trait("self.x$ = P$()", "import MODULE; return type(self.x$) is MODULE.P$", _PLAIN),
    Trait(
        "self.x$ = P$()",
        _LATE + "fits$; return fits$(self.x$)",
        _PLAIN + "def fits$(value): return type(value) is P$",
        warning="fits$`",
    ),
    Trait(
        _LATE + "A$; self.x$ = A$",
        _LATE + "A$; return self.x$ is A$",
        "A$ = object()",
        warning="A$`",
    ),
    # global variables
    Trait("pass", "global G$; G$ += n; return G$", "G$ = 0", warning="`G$`"),
    Trait("pass", "return G$.setdefault(n, 2 * n)", "G$ = {}"),
    # classes that pickle does not make as they were
    Trait(
        "self.x$ = E$.A",
        "return self.x$.price, list(E$.__members__)",
        """
        class E$(Enum):
            A = ALIAS = 'a', 9
            def __init__(self, label, price): self.price = price""",
    ),
    Trait("self.x$ = Cents$(5)", "return self.x$, FEE$", _NEW.format("int", "n * 100")),
    Trait("self.x$ = Cents$(5)", "return self.x$, FEE$", _NEW.format("str", "f'{n}00'")),
    Trait(
        "self.x$ = S$()",
        "self.x$.n = n; return self.x$",
        """
        class S$:
            __slots__ = ("n", "__private")
            def __eq__(self, other): return self.n == other.n""",
    ),
    Trait(
        "self.x$ = Doubled$(); self.x$[0] = 1",
        "return self.x$[0]",
        """
        class Doubled$(dict):
            def __setitem__(self, key, n): super().__setitem__(key, 2 * n)""",
        warning="`Doubled$`",
    ),
    Trait(
        "self.x$ = Tally$(); self.x$.label = 1",
        "return self.x$.label",
        "class Tally$(Counter): label = None",
    ),
    Trait(
        "self.x$ = A$(), B$()",
        "return self.x$[1].rate",
        "A$, B$ = (type('Tax$', (), {'rate': rate}) for rate in (1, 2))",
        warning="`Tax$`",
    ),
    # hooks of values
    Trait(
        "self.x$ = Proxy$([])",
        "self.x$.append(n); return self.x$.copy()",
        """
        class Proxy$:
            def __init__(self, target): self.target = target
            def __getattr__(self, name): return getattr(self.target, name)""",
    ),
    Trait(
        "self.x$ = Counted$()",
        "self.x$.n = n; return self.x$.changes",
        """
        class Counted$:
            __slots__ = ("changes", "n")
            def __setattr__(self, name, value):
                object.__setattr__(self, name, value)
                object.__setattr__(self, "changes", getattr(self, "changes", 0) + 1)""",
    ),
    Trait(
        "self.x$ = Refused$(0)",
        "was = str(self.x$); self.x$ = Refused$(n); return was",
        "class Refused$(Exception):\n    def __init__(self, n): super().__init__(f'number {n}')",
    ),
)


class Form(NamedTuple):
    """The `decorator`, the `bases` and the hooks in the `body` of the actor's class."""

    decorator: str = ""
    bases: str = ""
    body: str = ""
    warning: str = ""


FORMS = (
    Form(),
    Form(decorator="@dataclass(init=False, eq=False)"),
    Form(bases="ABC"),
    Form(bases="dict"),
    Form(body="__slots__ = ['fields', *(f'part_{index}' for index in range(5))]"),
    Form(body="def __getattr__(self, name): return self.fields[name]"),
    Form(body="def __getattr__(self, name): return self.fields.get(name)"),
    Form(body="def __new__(cls, first=0): return super().__new__(cls)"),
    Form(body="def __setattr__(self, name, value): self.fields[name] = vars(self)[name] = value"),
    Form(
        body="def __getstate__(self): return [dict(vars(self))]\n"
        "def __setstate__(self, state): vars(self).update(state[0])"
    ),
    Form(
        body="def __del__(self): note(-id(self))",
        warning="`Actor.__del__`",
    ),
)

_HEAD = """
import sys
from abc import ABC
from collections import Counter, defaultdict, deque
from dataclasses import dataclass
from datetime import date, timedelta
from enum import Enum
from functools import cached_property
from types import MappingProxyType
from typing import ClassVar

def note(number):
    sys.modules["tests.durable.outside"].lives.append((__name__, number))
"""


class Drawn(NamedTuple):
    """A module with the class `Actor`; its methods, and the warning of each; that of its form."""

    source: str
    methods: dict[str, str]
    warning: str


def draw(seed: int, random: Random) -> Drawn:
    """A class that has its traits from a chain of bases, from mixins, or in a part. The first
    seeds have each form and each trait."""
    form = FORMS[seed % len(FORMS)] if seed < len(TRAITS) else random.choice(FORMS)
    traits = [TRAITS[seed % len(TRAITS)], *random.sample(TRAITS, random.randint(0, 4))]
    parts = [_HEAD]
    methods = {}
    bases: list[str] = []
    inits = []
    forwards = []
    for index, trait in enumerate(traits):
        place = random.choice(("base", "mixin", "part"))
        parent = bases.pop() if bases and place == "base" else ""
        source = (
            f"{dedent(trait.module)}\nclass Trait$({parent}):\n"
            f"{indent(dedent(trait.body), '    ')}\n"
            f"    def _init$(self): {trait.init}\n"
            f"    def call$(self, n): {trait.method}\n"
        )
        parts.append(source.replace("$", f"_{index}"))
        methods[f"call_{index}"] = trait.warning.replace("$", f"_{index}")
        if place == "part":
            inits.append(f"self.part_{index} = Trait_{index}(); self.part_{index}._init_{index}()")
            forwards.append(f"def call_{index}(self, n): return self.part_{index}.call_{index}(n)")
        else:
            bases.append(f"Trait_{index}")
            inits.append(f"self._init_{index}()")
    body = [
        form.body,
        "def __init__(self):",
        "    note(id(self))",
        "    object.__setattr__(self, 'fields', {})",
        *(f"    {line}" for line in inits),
        "def use(self): note(id(self))",
        "def fail(self): self.use(); self.fields['lost'] = 1; raise KeyError",
        *forwards,
    ]
    all_bases = ", ".join(filter(None, (*bases, form.bases)))
    parts += form.decorator, f"class Actor({all_bases}):", indent("\n".join(body), "    ")
    return Drawn("\n".join(parts), methods, form.warning)


def check(seed: int) -> None:
    """Raises `AssertionError`, or the error of a call, with the source as a note."""
    random = Random(seed)
    drawn = draw(seed, random)
    try:
        with _imported(f"drawn_{seed}", drawn.source) as module, _logged() as warnings:
            _compare(random, drawn, module.Actor, warnings)
    except Exception as error:
        error.add_note(f"seed {seed}:\n{drawn.source}")
        raise
    finally:
        outside.reset()


def _compare(random: Random, drawn: Drawn, cls: type, warnings: list[str]) -> None:
    reloads = random.random() < 0.3
    with testing.island(reload=reloads) as island:
        actors = island.actors("drawn", cls, hosts=random.randint(1, 2))
        plain = [cls(), cls()]
        for _ in range(CALLS):
            key = random.randrange(2)
            n = random.randint(1, 9)
            chance = random.random()
            if chance < 0.02:
                island.kill_hosts()
            elif chance < 0.25:
                with suppress(KeyError):
                    actors[key].fail()
            method = random.choice(list(drawn.methods))
            if drawn.warning and not reloads:
                actors[key].use()
            got = getattr(actors[key], method)(n)
            expected = getattr(plain[key], method)(n)
            if cause := drawn.methods[method]:
                assert any(cause in warning for warning in warnings), f"no warning of {cause}"
            else:
                assert got == expected, f"{method}({n}) gave {got!r}, not {expected!r}"
        if drawn.warning and not reloads:
            _check_finalizers(cls.__module__)
    causes = list(filter(None, (*drawn.methods.values(), drawn.warning)))
    causes += [cause.replace("`A", "`B") for cause in causes]
    for warning in warnings:
        assert any(cause in warning for cause in causes), f"a false warning: {warning}"


def _check_finalizers(module: str) -> None:
    """`__del__` notes the negated id. It may run only for objects whose methods have run."""
    gc.collect()
    used: set[int] = set()
    for note in [number for name, number in outside.lives if name == module]:
        assert note > 0 or -note in used, "__del__ has run for a copy"
        used = used | {note} if note > 0 else used - {-note}


@contextmanager
def _imported(name: str, source: str) -> Iterator[Any]:
    with TemporaryDirectory() as folder:
        Path(folder, f"{name}.py").write_text(source.replace("MODULE", name))
        sys.path.insert(0, folder)
        try:
            yield import_module(name)
        finally:
            sys.path.remove(folder)
            sys.modules.pop(name, None)


@contextmanager
def _logged() -> Iterator[list[str]]:
    def keep(record: logging.LogRecord) -> bool:
        warnings.append(record.getMessage())
        return False

    warnings: list[str] = []
    logging.getLogger("paxos_ray").addFilter(keep)
    try:
        yield warnings
    finally:
        logging.getLogger("paxos_ray").removeFilter(keep)


def main() -> None:
    """Check many seeds, and print those that fail."""
    first, count = map(int, sys.argv[1:])
    failed = 0
    for seed in range(first, first + count):
        try:
            check(seed)
        except Exception as error:  # noqa: BLE001 - the other seeds are still of interest
            failed += 1
            print(f"seed {seed}: {type(error).__name__}: {error}")  # noqa: T201
    print(f"{failed} of {count} seeds failed")  # noqa: T201
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
