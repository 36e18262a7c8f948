"""Classes that change or keep class attributes and globals."""

from typing import Any

import paxos_ray


@paxos_ray.replicated(checks_first=True)
class Careless:
    """Can only be restored from its journal."""

    seen: list[int] = []  # noqa: RUF012

    def __init__(self) -> None:
        self.count = 0

    def add(self, lasting: bool = True) -> int:
        self.count += 1
        if not lasting:
            self.seen.append(self.count)
        return self.count

    def note(self) -> int:
        self.seen.append(1)
        self.count = len(self.seen)
        return self.count


STARTING: list[int] = []


@paxos_ray.replicated
class Begins:
    """Has a constant in its state, of which new citizens have a copy."""

    def __init__(self) -> None:
        self.items = STARTING

    def again(self) -> None:
        self.items = STARTING

    def add(self, n: int) -> list[int]:
        self.items.append(n)
        return self.items


class Odd:
    """Cannot be inspected."""

    @property
    def __dict__(self) -> Any:  # type: ignore[override]
        raise RuntimeError("not to be looked at")

    def __reduce__(self) -> Any:
        return Odd, ()


ODD = Odd()


@paxos_ray.replicated
class UsesOdd:
    def add(self) -> bool:
        return isinstance(ODD, Odd)
