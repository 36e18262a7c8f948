"""Transient values that share memory, which the garbage collector cannot see."""

import pytest

from paxos_ray import query, transient

np = pytest.importorskip("numpy")
torch = pytest.importorskip("torch")

pytestmark = pytest.mark.slow

VIEWS = {
    "array": (lambda: np.zeros(4), lambda whole: whole[1:]),
    "tensor": (lambda: torch.zeros(4), lambda whole: whole[1:].detach()),
    "tensor of an array": (lambda: np.zeros(4), lambda whole: torch.from_numpy(whole[1:])),
}


class Sums:
    def __init__(self, kind):
        self.kind = kind
        self.weights = VIEWS[kind][0]()

    @transient
    def total(self):
        return VIEWS[self.kind][0]()

    @transient
    def views(self):
        return []

    @transient(constant=True)
    def tail(self):
        return VIEWS[self.kind][1](self.weights)

    def prepare(self):
        self.views.append(VIEWS[self.kind][1](self.total))
        return len(self.tail)

    def spoil_view(self):
        self.views[0] += 1
        raise ArithmeticError

    def spoil_weights(self):
        self.weights += 1
        raise ArithmeticError

    @query
    def read(self):
        return float(self.total.sum()), float(self.tail.sum())


@pytest.mark.parametrize("kind", VIEWS)
@pytest.mark.parametrize("method", ["spoil_view", "spoil_weights"])
def test_a_view_does_not_keep_a_failed_turns_changes(paxos_island, kind, method):
    sums = paxos_island.actors("sums", Sums, args=[kind])[1]
    sums.prepare()
    with pytest.raises(ArithmeticError):
        getattr(sums, method)()
    assert sums.read() == (0, 0)
