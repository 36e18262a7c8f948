"""An actor that keeps a library's objects behaves like a plain object, or gets a warning."""

import itertools
import os
import subprocess
import sys
from http import HTTPStatus

import pytest

import paxos_ray
from paxos_ray import DurableDict, TooLarge, context, query, testing, workflow
from paxos_ray.testing.local import server
from tests.released.installed import SERVED, unpacked
from tests.support.logged_errors import python_path

np = pytest.importorskip("numpy")
pd = pytest.importorskip("pandas")
torch = pytest.importorskip("torch")
linear_model = pytest.importorskip("sklearn.linear_model")
neural_network = pytest.importorskip("sklearn.neural_network")

pytestmark = pytest.mark.slow


@pytest.fixture
def island():
    with testing.island() as island:
        yield island


@pytest.fixture
def reloading():
    with testing.island(reload=True) as island:
        yield island


class Trainer:
    """Each `backward` adds 1 to every weight's gradient."""

    def __init__(self, size=1):
        self.model = torch.nn.Linear(size, 1, bias=False)
        torch.nn.init.zeros_(self.model.weight)
        self.optimizer = torch.optim.SGD(self.model.parameters(), lr=1)

    def backward(self, fails=False):
        self.model.weight.sum().backward()
        if fails:
            raise ValueError("after backward")

    def step(self):
        self.optimizer.step()
        self.optimizer.zero_grad()
        return self.model.weight[0, 0].item()

    @query
    def gradient(self):
        grad = self.model.weight.grad
        return None if grad is None else grad[0, 0].item()

    @query
    def saliency(self):
        self.backward()
        return self.gradient()

    @query
    def cheat(self):
        self.backward()
        self.step()

    @workflow
    async def wait(self):
        await context().receive("go")

    @query(live=True)
    def live_gradient(self):
        return self.gradient()


class Trainers:
    """Keeps its `Trainer` objects as the items of a collection."""

    def __init__(self, size=1, count=1):
        self.items = DurableDict({str(number): Trainer(size) for number in range(count)})

    def backward(self, fails=False):
        for trainer in self.items.values():
            trainer.backward(fails)

    def step(self):
        return self.items["0"].step()

    @query
    def gradient(self):
        return self.items["0"].gradient()

    @query
    def saliency(self):
        return self.items["0"].saliency()

    @query
    def cheat(self):
        self.items["0"].cheat()


both_classes = pytest.mark.parametrize("cls", [Trainer, Trainers])


@both_classes
def test_gradients_accumulate_across_reloads(reloading, cls, caplog):
    trainer = reloading.actors("trainers", cls)[1]
    trainer.backward()
    trainer.backward()
    assert (trainer.gradient(), trainer.step(), trainer.gradient()) == (2, -2, None)
    assert caplog.text == ""


@both_classes
def test_a_failed_turn_rolls_back_only_its_own_gradient(island, cls):
    trainer = island.actors("trainers", cls)[1]
    trainer.backward()
    with pytest.raises(ValueError, match="after backward"):
        trainer.backward(fails=True)
    assert trainer.step() == -1


@both_classes
def test_a_query_may_compute_gradients_but_they_are_discarded(island, cls, caplog):
    trainer = island.actors("trainers", cls)[1]
    trainer.backward()
    assert [trainer.saliency(), trainer.saliency()] == [2, 2]
    assert "saliency is a query" in caplog.text
    with pytest.raises(paxos_ray.QueryWrites):
        trainer.cheat()
    assert trainer.step() == -1


def test_a_query_that_creates_the_actor_does_not_store_its_gradients(island):
    trainers = island.actors("trainers", Trainer)
    assert [trainers[1].saliency(), trainers[1].saliency()] == [1, 1]
    assert 1 in trainers


def test_gradients_count_toward_neither_state_bytes_nor_a_live_querys_limit(island):
    trainer = island.actors("trainers", Trainer, args=(400_000,), cache_bytes=2 << 20)[1]
    trainer.backward()
    island.kill_hosts()
    trainer.backward()
    assert trainer.saliency() == 3
    trainer.wait.start()
    assert trainer.live_gradient() == 2


def test_at_the_old_level_gradients_that_do_not_fit_are_refused(monkeypatch):
    monkeypatch.setattr(server, "LEVEL", 22)
    with testing.island() as island:
        trainer = island.actors("trainers", Trainer, args=(200_000,))[1]
        trainer.step()
        with pytest.raises(TooLarge, match=r"gradients.*feature level 23"):
            trainer.backward()
        assert trainer.gradient() is None


def test_an_item_that_fits_only_without_its_gradients_is_refused(island):
    trainer = island.actors("trainers", Trainers, args=(600_000,))[1]
    trainer.step()
    with pytest.raises(TooLarge, match="an item of a collection"):
        trainer.backward()


def test_inspection_shows_a_parameter_that_has_a_gradient(island):
    trainers = island.actors("trainers", Trainer, args=(3,))
    trainers[1].backward()
    model = trainers.inspect(1).attributes["model"]
    assert repr(model.fields["_parameters"]["weight"]) == "Parameter(shape=(1, 3), dtype='float32')"


PROGRAM = """
import sys, torch, paxos_ray

class Trainer:
    def __init__(self):
        self.weight = torch.nn.Parameter(torch.zeros(2))
        self.view = self.weight.detach()[:1]
        self.optimizer = torch.optim.SGD([self.weight], lr=1)
        self.optimizer.label = "kept"
        self.ballast = torch.zeros(50_000), bytes(200_000)

    def backward(self):
        self.weight.sum().backward()

    def step(self):
        self.optimizer.step()
        return self.view.item(), self.optimizer.label

if sys.argv[1] == "keep":
    from paxos_ray.citizen import kept_level

    kept_level.LEVEL = 22

island = paxos_ray.embed("training", storage="state")
trainers = island.actors("trainers", Trainer)
if sys.argv[1] != "create":
    trainers[1].backward()
if sys.argv[1] == "step":
    print(paxos_ray.__version__, trainers.inspect(1).attributes["weight"], *trainers[1].step())
"""


def test_the_previous_release_loads_a_state_with_gradients(tmp_path):
    """This release keeps the island's old level, and adds the first of two gradients."""
    (tmp_path / "program.py").write_text(PROGRAM)

    def run(path, *arguments):
        command = [sys.executable, "program.py", *arguments]
        variables = {**os.environ, "PYTHONPATH": path}
        return subprocess.check_output(command, cwd=tmp_path, env=variables, text=True, timeout=120)

    old = str(unpacked(SERVED))
    run(old, "create")
    run(python_path(), "keep")
    printed = run(old, "step")
    assert printed == f"{SERVED} Parameter(shape=(2,), dtype='float32') -2.0 kept\n"


# -- comparisons with a plain object --------------------------------------------------------------


class Box:
    """Runs a case, which builds its objects in the first call and returns what it observes."""

    def run(self, case):
        is_new = not vars(self)
        return repr(case(self, is_new))


def train(box, is_new, optimizer=None):
    if is_new:
        box.model = torch.nn.Sequential(torch.nn.Linear(2, 2), torch.nn.BatchNorm1d(2))
        for parameter in box.model.parameters():
            torch.nn.init.constant_(parameter, 0.5)
        box.optimizer = (optimizer or torch.optim.Adam)(box.model.parameters(), lr=0.1)
        box.schedule = torch.optim.lr_scheduler.StepLR(box.optimizer, 1)

    def loss():
        total = box.model(torch.arange(8.0).reshape(4, 2)).pow(2).sum()
        total.backward()
        return total

    box.optimizer.step(loss)
    box.schedule.step()
    return [tensor.tolist() for tensor in box.model.state_dict().values()]


def lbfgs(box, is_new):
    return train(box, is_new, lambda parameters, lr: torch.optim.LBFGS(parameters, lr, max_iter=2))


def leaf_and_sparse_gradients(box, is_new):
    if is_new:
        box.leaf = torch.ones(2, requires_grad=True)
        box.table = torch.nn.Embedding(3, 1, sparse=True)
        box.lazy = torch.nn.LazyLinear(1)
    (box.leaf.sum() + box.table(torch.tensor([1])).sum()).backward()
    return box.leaf.grad, box.table.weight.grad.to_dense()


def tensor_views(box, is_new):
    if is_new:
        box.flat = torch.zeros(4)
        box.parts = [box.flat[1:3], torch.nn.Parameter(box.flat[2:]), torch.zeros(0), torch.ones(0)]
    box.flat += 1
    return box.parts


def tagged_view(box, is_new):
    if is_new:
        box.flat = torch.zeros(4)
        box.view = box.flat[:2]
        box.view.tag = "first half"
    box.view += 1
    return box.flat, box.view.tag


def generators(box, is_new):
    if is_new:
        box.new, box.old = np.random.default_rng(1), np.random.RandomState(1)
        box.torch = torch.Generator().manual_seed(1)
    drawn = box.new.integers(9, dtype="uint32"), box.new.spawn(1)[0].random(), box.old.normal()
    return drawn, torch.rand(1, generator=box.torch)


def array_flags(box, is_new):
    if is_new:
        box.frozen, box.columns = np.zeros(2), np.zeros((2, 2), order="F")
        box.frozen.flags.writeable = False
    return box.frozen.flags.writeable, box.columns.flags.writeable, box.columns.flags.f_contiguous


def estimators(box, is_new):
    if is_new:
        box.linear = linear_model.SGDClassifier(average=True, random_state=np.random.RandomState(0))
        box.network = neural_network.MLPClassifier((2,), random_state=0)
    for estimator in (box.linear, box.network):
        estimator.partial_fit(np.arange(8.0).reshape(4, 2), [0, 1, 0, 1], classes=[0, 1])
    return box.linear.coef_.tolist(), box.network.coefs_[0].tolist()


def frame(box, is_new):
    if is_new:
        box.frame = pd.DataFrame({"a": [1, 2]}, index=pd.date_range("2020", periods=2, tz="UTC"))
        box.frame.attrs["unit"] = "m"
        box.frame.source = "sensor"
    box.frame.iloc[0, 0] += 1
    return box.frame, box.frame.attrs, box.frame.index.freq, box.frame.source


def counter(box, is_new):
    if is_new:
        box.ids = itertools.count(1, 2)
        box.codes = itertools.count(0, HTTPStatus.OK)
    return next(box.ids), next(box.codes)


@pytest.mark.parametrize(
    "case",
    [
        *(train, lbfgs, leaf_and_sparse_gradients, tensor_views, tagged_view),
        *(generators, array_flags, estimators, frame, counter),
    ],
)
def test_a_reloaded_actor_matches_a_plain_object(reloading, case, caplog):
    plain, actor = Box(), reloading.actors("boxes", Box)[1]
    assert [actor.run(case) for _ in range(3)] == [plain.run(case) for _ in range(3)]
    assert caplog.text == ""


class Gate(torch.nn.Parameter):
    pass


def changed(value, change):
    change(value)
    return value


def weight():
    return torch.nn.Parameter(torch.zeros(2))


def with_stale_gradient():
    parameter = changed(weight(), lambda each: each.sum().backward())
    parameter.data = torch.zeros(3)
    return parameter


class Keeper:
    def keep(self, make):
        made = make()
        vars(self).update(made if type(made) is dict else {"value": made})


@pytest.mark.parametrize(
    ("make", "warning"),
    [
        (lambda: weight() * 2, "autograd graph"),
        (lambda: changed(weight(), lambda each: each.register_hook(abs)), "its hooks"),
        (
            lambda: changed(weight(), lambda each: each.register_post_accumulate_grad_hook(print)),
            "its hooks",
        ),
        (
            lambda: changed(
                torch.optim.SGD([weight()]), lambda each: each.register_step_pre_hook(print)
            ),
            "`_optimizer_step_pre_hooks`",
        ),
        (with_stale_gradient, "its gradient"),
        (lambda: Gate(torch.zeros(1)), "its class"),
        (lambda: changed(pd.Series([1]), lambda each: setattr(each, "log", os)), "`log`"),
        (lambda: np.ma.array([1], mask=[1], hard_mask=True), "its hard mask"),
        (lambda: {"a": (a := np.zeros(4)[1:]), "b": {"w": a[:2]}}, "and `self.b['w']` share"),
        (lambda: {"a": (a := torch.zeros(4)), "b": a.numpy()}, "`self.a` and `self.b` share"),
        (lambda: {"a": (a := torch.zeros(4)), "b": a.view(torch.int32)}, "and `self.b` share"),
    ],
)
def test_what_cannot_be_stored_gets_a_warning(island, make, warning, caplog):
    island.actors("keepers", Keeper)[1].keep(make)
    assert warning in caplog.text


def test_storing_a_state_leaves_its_tensors_resizable(island):
    def grow(box, is_new):
        if is_new:
            box.array, box.tensor = np.zeros(3), torch.zeros(2)
        return len(box.tensor.resize_(2 * len(box.tensor)))

    actor = island.actors("boxes", Box)[1]
    assert [actor.run(grow) for _ in range(3)] == ["4", "8", "16"]


def test_a_mapped_array_gets_a_warning(island, tmp_path, caplog):
    island.actors("keepers", Keeper)[1].keep(lambda: np.memmap(tmp_path / "a", mode="w+", shape=1))
    assert "its connection to its file" in caplog.text


@pytest.mark.parametrize(
    "make",
    [
        lambda: torch.nn.Linear(1_600, 1_600),
        lambda: linear_model.Ridge().fit(np.eye(2, 200_000), [0, 1]),
        lambda: torch.nn.LSTM(50, 50, 40).state_dict(),
        lambda: pd.DataFrame(np.zeros((200_000, 1))),
        lambda: [torch.nn.Linear(2, 2), [np.zeros(100) for _ in range(2_000)]],
    ],
)
def test_a_large_model_leaves_the_pickle_small(island, make):
    keepers = island.actors("keepers", Keeper)
    keepers[1].keep(make)
    assert keepers.inspect(1).state_bytes < 200_000


@pytest.mark.parametrize(("size", "could_fit"), [(2 << 20, True), (9 << 20, False)])
def test_a_higher_limit_is_suggested_only_if_it_could_help(island, size, could_fit):
    with pytest.raises(TooLarge) as raised:
        island.actors("keepers", Keeper)[1].keep(lambda: np.array(["x" * size], dtype=object))
    assert ("raise state_bytes" in str(raised.value)) == could_fit
