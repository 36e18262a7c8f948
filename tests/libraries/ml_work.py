"""Ordinary code for machine learning, in a module that Ray's workers can import. It runs as a Ray
task and as a step: see `test_ml_steps`."""

import dataclasses
import enum
import functools
import io
import multiprocessing
from concurrent.futures import ProcessPoolExecutor
from importlib import import_module

import joblib
import ray
import torch
from torch.utils.data import DataLoader, Dataset

from paxos_ray import step, workflow

OFFSET = 0


class Mode(enum.Enum):
    FAST = 1


@dataclasses.dataclass
class Config:
    width: int
    mode: Mode = Mode.FAST


def square(x):
    return x * x + OFFSET


def set_offset(offset):
    global OFFSET
    OFFSET = offset


@functools.cache
def cached_square(x):
    return x * x


@torch.no_grad()
def widen(config):
    return Config(config.width + 1)


class Squares(Dataset):
    def __len__(self):
        return 4

    def __getitem__(self, index):
        return square(index)


def collate(items):
    return torch.tensor(items)


class Net(torch.nn.Module):
    def __init__(self, config):
        super().__init__()
        self.config = config
        self.layer = torch.nn.Linear(config.width, 1)
        self.activation = square

    def forward(self, x):
        return self.activation(self.layer(x))


def pool(method="fork"):
    with multiprocessing.get_context(method).Pool(1, set_offset, [10]) as children:
        is_equal = children.map(widen, [Config(1)]) == [Config(2)]
        return children.map(square, [2]), children.map(cached_square, [3]), is_equal


def spawned_pool():
    return pool("spawn")


def executor():
    with ProcessPoolExecutor(1) as children:
        return children.submit(widen, Config(1)).result() == Config(2)


def with_joblib():
    return [
        joblib.Parallel(2, backend=backend)(joblib.delayed(square)(x) for x in range(3))
        for backend in ("multiprocessing", "loky")
    ]


def loader():
    options = {"num_workers": 1, "multiprocessing_context": "spawn", "collate_fn": collate}
    return [batch.tolist() for batch in DataLoader(Squares(), 2, **options)]


def saved(value):
    file = io.BytesIO()
    torch.save(value, file)
    return file.getvalue()


def save_and_load():
    net = torch.load(io.BytesIO(saved(Net(Config(2)))), weights_only=False)
    with torch.serialization.safe_globals([Config, Mode]):
        config = torch.load(io.BytesIO(saved(Config(3))))
    return type(net) is Net, net.activation is square, net.config == Config(2), config == Config(3)


def train_loop(config):
    net = Net(Config(2))
    net(torch.ones(2)).backward()
    torch.save(net.state_dict(), config["file"])


def train(folder):
    file = folder / "net.pt"
    import_module("ray.train.torch").TorchTrainer(
        train_loop,
        train_loop_config={"file": file},
        scaling_config=ray.train.ScalingConfig(num_workers=1),
        run_config=ray.train.RunConfig(storage_path=str(folder)),
    ).fit()
    return list(torch.load(file))


def everything():
    """In one process, since each takes seconds to import torch."""
    works = pool, spawned_pool, executor, with_joblib, loader, save_and_load
    return {work.__name__: work() for work in works}


class Jobs:
    @workflow
    async def run(self, name, *args, detached=True):
        work = {"everything": everything, "save_and_load": save_and_load, "train": train}[name]
        return await step.options(detached=detached)(work, *args)
