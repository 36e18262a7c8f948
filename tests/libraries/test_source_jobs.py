"""Ray Train, Data and Tune run the version of a pinned run that is deployed from source."""

import pytest

import paxos_ray
from tests.durable.source.projects import project  # noqa: F401 - a fixture

pytest.importorskip("torch")

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")]

LIMIT_S = 600

NET = """
    import torch
    from shop.prices import PRICE

    class Net(torch.nn.Module):
        pass

    def loop(config):
        net = Net()
        net.price = PRICE
        torch.save(net, config["file"])
"""

ORDERS = """
    import ray
    from paxos_ray import context, step, workflow
    from shop import prices

    def train(folder):
        import torch
        from ray.train.torch import TorchTrainer
        from shop.net import loop

        TorchTrainer(
            loop,
            train_loop_config={"file": folder / "net.pt"},
            scaling_config=ray.train.ScalingConfig(num_workers=1),
            run_config=ray.train.RunConfig(storage_path=str(folder)),
        ).fit()
        return torch.load(folder / "net.pt", weights_only=False).price

    def priced(_):
        return {"price": prices.PRICE}

    def transform():
        import ray.data
        (batch,) = ray.data.range(1).map(priced).iter_batches()
        return int(batch["price"][0])

    def search(folder):
        from ray import tune
        tuner = tune.Tuner(priced, run_config=tune.RunConfig(storage_path=str(folder)))
        return tuner.fit()[0].metrics["price"]

    class Order:
        @workflow(pinned=True)
        async def work(self, folder):
            await step(lambda: context().emit("begun"))
            await context().receive("go")
            detached = step.options(detached=True)
            of_data = await step(transform)
            return of_data, await detached(search, folder), await detached(train, folder)
"""


def test_their_workers_have_the_earlier_version(name, project, tmp_path):  # noqa: F811
    island = paxos_ray.launch(name, 1, parliament_floor=1)

    def release(price):
        files = {"shop/orders.py": ORDERS, "shop/net.py": NET, "shop/prices.py": f"PRICE = {price}"}
        cls = project.release(files).Order
        return island.actors("orders", cls, source=True, hosts=1, timeout_s=LIMIT_S)

    run = release(100)["a"].work.start(tmp_path)
    next(run.follow())
    release(250)
    run.signal("go")
    assert run.result(LIMIT_S) == (100, 100, 100)
