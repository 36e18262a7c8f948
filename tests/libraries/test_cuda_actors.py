"""An actor's CUDA tensors are stored as chunks and return to their device. Needs a GPU."""

import pytest

from paxos_ray import QueryWrites, testing
from tests.durable.boxes import MB, Box, Traffic
from tests.durable.runs import reaches

torch = pytest.importorskip("torch")

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device"),
]


@pytest.fixture
def island():
    with testing.island() as island:
        yield island


@pytest.fixture
def box(island):
    return island.actors("boxes", Box, hosts=1)["a"]


MODEL = """
torch.manual_seed(0)
layers = [torch.nn.Linear(512, 512) for _ in range(3)]
self.model = torch.nn.Sequential(*layers, torch.nn.LayerNorm(512)).cuda()
self.model[2].weight = self.model[0].weight
self.row = self.model[0].weight.detach()[1]
self.optimizer = torch.optim.Adam(self.model.parameters())
self.generator = torch.Generator("cuda").manual_seed(1)
"""
BACKWARD = """
batch = torch.randn(8, 512, device="cuda", generator=self.generator)
(self.model(batch) - batch).square().mean().backward()
"""
STEP = "self.optimizer.step(); self.optimizer.zero_grad()"
WEIGHTS = """[
    (str(each.device), each.detach().cpu().numpy().tobytes()[::7])
    for each in (*self.model.parameters(), self.row)
]"""


def test_training_matches_a_plain_object_through_failures_and_kills(island, box):
    expected = Box()
    box.run(MODEL)
    expected.run(MODEL)
    for code in (BACKWARD, BACKWARD, STEP) * 2:
        with pytest.raises(ValueError, match="on purpose"):
            box.fail(code)
        box.run(code)
        expected.run(code)
        island.kill_hosts()
    assert box.get(WEIGHTS) == expected.get(WEIGHTS)
    assert box.get("self.model[2].weight is self.model[0].weight")


@pytest.mark.parametrize("dtype", ["float32", "bfloat16"])
def test_a_small_change_stores_one_chunk(island, box, monkeypatch, dtype):
    traffic = Traffic(monkeypatch)
    box.run(f"self.it = torch.zeros(4 * MB, dtype=torch.{dtype}, device='cuda')")
    assert traffic.chunks_of(box, "self.it[9] = 1") == 1
    island.kill_hosts()
    assert traffic.chunks_of(box, "self.it[-1] = 2") == 1
    island.kill_hosts()
    assert box.get("self.it.is_cuda, len(self.it), self.it.sum().item()") == (True, 4 * MB, 3)


def test_a_deque_of_tensors_is_matched_by_identity(island, box, monkeypatch):
    traffic = Traffic(monkeypatch)
    box.run("self.all = deque([torch.rand(MB // 16, device='cuda') for _ in range(20)], 20)")
    island.kill_hosts()
    assert traffic.chunks_of(box, "self.all.append(torch.rand(MB // 16, device='cuda'))") == 4


def test_queries_and_runs_get_their_own_tensors(box):
    box.run("self.it = torch.zeros(MB, device='cuda')")
    with pytest.raises(QueryWrites):
        box.get("self.it.add_(1).sum().item()")
    run = box.later.start("self.it[0] = 5")
    reaches(run, "waiting")
    total = "self.it.is_cuda, self.it.sum().item()"
    assert (box.get(total), box.live(total)) == ((True, 0), (True, 5))
    run.signal("go", False)
    run.result()
    assert box.get(total) == (True, 5)


def test_storing_a_tensor_takes_no_second_copy_on_the_device(box):
    box.run("self.it = torch.zeros(16 * MB, device='cuda')")
    torch.cuda.reset_peak_memory_stats()
    before = torch.cuda.memory_allocated()
    box.run("self.it[0] = 1")
    assert torch.cuda.max_memory_allocated() < before + MB
