"""The total weight of the values in a queue."""

from collections import deque
from collections.abc import Callable
from math import inf

from paxos_ray.procession.errors import Full, InvalidSetting
from paxos_ray.procession.native import native
from paxos_ray.procession.node import Node
from paxos_ray.procession.queue import Procession


class Heft[T]:
    """A listener that tracks the total weight of a queue's held values.

    Values pushed before the listener was created are not counted.

    Args:
        queue: The queue to listen to.
        weigh: Returns a value's weight, which must be at least 0. Called once per value.
        limit: The maximum total weight, which must be greater than 0. Defaults to no limit. Only
            `Heft.push` enforces it; `queue.push` does not.

    Attributes:
        current: The total weight of the held values.
        peak: The highest total weight so far.

    Raises:
        InvalidSetting: `limit` is not a number greater than 0.
    """

    __slots__ = ("_known", "_weights", "current", "limit", "peak", "queue", "weigh")

    def __init__(
        self, queue: Procession[T], weigh: Callable[[T], float], limit: float = inf
    ) -> None:
        limit = native(limit)
        if type(limit) not in (int, float) or not limit > 0:
            raise InvalidSetting(f"limit must be a number above 0, not {limit!r}")
        self.queue = queue
        self.weigh = weigh
        self.limit: float = limit
        self.current: float = 0
        self.peak: float = 0
        self._weights: deque[float] = deque()  # the weights of the nodes held, in order
        self._known: float | None = None  # the weight of the value that `push_weighed` is pushing
        queue.listen(self)

    @property
    def full(self) -> bool:
        """Whether `current` has reached `limit`."""
        return self.current >= self.limit

    def fits(self, weight: float) -> bool:
        """Return whether a value with the given weight can be pushed.

        A value fits if the total stays within `limit`. Any value fits into an empty queue, because
        a value heavier than `limit` could otherwise never be pushed.

        Args:
            weight: The value's weight.
        """
        return self.current + weight <= self.limit or not self._weights

    def push(self, value: T) -> None:
        """Push a value if it fits.

        Args:
            value: The value to push with `Procession.push`.

        Raises:
            Full: The value does not fit, or the queue has reached its node limit.
            Ended: The stream has ended.
            InvalidSetting: `weigh` returned a negative number.
        """
        weight = self.weighed(value)
        if not self.fits(weight):
            raise Full(
                f"a value of weight {weight} does not fit: {self.current} of {self.limit} is held",
                self.limit,
            )
        self.push_weighed(value, weight)

    def push_weighed(self, value: T, weight: float) -> None:
        """Push a value with a known weight, whether or not it fits.

        Args:
            value: The value to push with `Procession.push`.
            weight: The value's weight.

        Raises:
            Full: The queue has reached its node limit.
            Ended: The stream has ended.
        """
        self._known = weight
        try:
            self.queue.push(value)
        finally:
            self._known = None

    def weighed(self, value: T) -> float:
        """Return a value's weight.

        Args:
            value: The value to weigh.

        Raises:
            InvalidSetting: `weigh` returned a negative number.
        """
        weight = self.weigh(value)
        if not weight >= 0:
            raise InvalidSetting(f"`weigh` must return a number of at least 0, not {weight!r}")
        return weight

    def close(self) -> None:
        """Stop listening."""
        self.queue.silence(self)

    def pushed(self, node: Node[T], /) -> None:
        """Add the node's weight."""
        weight, self._known = self._known, None
        if weight is None:
            try:
                weight = self.weighed(node.value)
            except BaseException:
                self._weights.append(0)  # every node needs an entry, even if `weigh` fails
                raise
        self._weights.append(weight)
        self.current += weight
        self.peak = max(self.peak, self.current)

    def shifted(self, node: Node[T], /) -> None:
        """Subtract the node's weight."""
        self.current -= self._weights.popleft()
        if not self._weights:
            self.current = 0  # clears accumulated floating-point error
