"""Values of torch, arrow and polars on the page and in the commands, which do not load them."""

import pickle

import pytest

from paxos_ray import context, step, testing, workflow
from paxos_ray.cli.commands.run_output import status_json
from paxos_ray.cli.ui import texts
from paxos_ray.durable.inspection import load_without_code

torch = pytest.importorskip("torch")
pa = pytest.importorskip("pyarrow")
pl = pytest.importorskip("polars")

pytestmark = pytest.mark.slow


class Mask(torch.Tensor):
    pass


def shown(value):
    return texts.literal(load_without_code(pickle.dumps(value, 5), None))


def test_an_emitted_tensor_is_shown_as_its_value_or_its_shape():
    def train():
        import torch

        context().emit({"loss": torch.tensor(0.1), "weights": torch.zeros(20, 3)})

    class Trainer:
        @workflow
        async def fit(self):
            await step(train)

    with testing.island() as island:
        run = island.actors("trainers", Trainer)["a"].fit.start()
        run.result()
        assert status_json(run.status())["latest_output"]["value"] == (
            "{'loss': Tensor(value=0.1, dtype='float32'), "
            "'weights': Tensor(shape=(20, 3), dtype='float32')}"
        )


@pytest.mark.parametrize(
    "dtype",
    [
        "uint8",
        "int8",
        "int16",
        "int32",
        "int64",
        "float16",
        "bfloat16",
        "float32",
        "float64",
        "bool",
    ],
)
def test_a_single_item_of_a_tensor_is_shown(dtype):
    item = torch.tensor([0, 0, 2.5, 0]).to(getattr(torch, dtype))[2]
    assert shown(item) == f"Tensor(value={item.item()}, dtype='{dtype}')"


def test_other_kinds_of_tensors_are_shown():
    ones = torch.ones(2, 3)
    assert shown(-ones[:1, :1]) == "Tensor(value=[[-1.0]], dtype='float32')"
    assert shown(ones[:0]) == "Tensor(shape=(0, 3), dtype='float32')"
    assert shown(torch.tensor(1j)) == "Tensor(shape=(), dtype='complex64')"
    assert shown(torch.tensor(1j).conj().imag) == "Tensor(shape=(), dtype='float32')"
    assert shown(ones.to(torch.uint16)) == "Tensor(shape=(2, 3), dtype='uint16')"
    assert shown(ones.to("meta")) == "Tensor(shape=(2, 3), dtype='float32')"
    assert shown(ones.to_sparse()) == "Tensor(shape=(2, 3), layout='torch.sparse_coo')"
    assert shown(ones.as_subclass(Mask)) == "Mask(shape=(2, 3), dtype='float32')"
    assert "'bias': Parameter(shape=(3,), dtype='float32')" in shown(torch.nn.Linear(2, 3))


def test_values_of_arrow_are_shown_as_their_shapes():
    table = pa.table({"id": [1, 2, 3], "tags": [["a"], [], None]})
    twice = pa.concat_tables([table, table[:1]])
    assert shown([twice, pa.table({})]) == "[Table(shape=(4, 2)), Table(shape=(0, 0))]"
    assert shown(table.to_batches()[0]) == "RecordBatch(shape=(3, 2))"
    assert shown(twice["id"]) == "ChunkedArray(shape=(4,), type='int64')"
    assert shown(pa.array(["a", "b"])[1:]) == "Array(shape=(1,), type='string')"
    assert shown(pa.scalar(0.5)) == "Scalar(value=0.5, type='double')"


def test_values_of_polars_are_shown_as_their_shapes():
    frame = pl.DataFrame({"id": [1, 2, 3], "kind": pl.Series(list("aba"), dtype=pl.Categorical)})
    assert shown(pl.concat([frame, frame], rechunk=False)) == "DataFrame(shape=(6, 2))"
    assert (
        shown([frame[:0], pl.DataFrame()]) == "[DataFrame(shape=(0, 2)), DataFrame(shape=(0, 0))]"
    )
    assert shown([frame["kind"], frame.lazy()]) == "[Series(shape=(3,)), LazyFrame()]"


def test_a_pickle_of_an_unknown_form_is_shown_as_it_is(monkeypatch):
    monkeypatch.setattr(pl.DataFrame, "__getstate__", lambda _: b"later")
    assert shown(pl.DataFrame()) == "DataFrame(b'later')"
