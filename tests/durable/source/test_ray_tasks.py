"""The Ray tasks, Ray actors and child processes of a run have its version of the application."""

import sys
import time
import traceback
from textwrap import dedent

import pytest
import ray
from ray.experimental.internal_kv import _internal_kv_del, _internal_kv_list

import paxos_ray
from paxos_ray import testing
from paxos_ray.transport.ray_internals import SETUP_HOOK_VARIABLE
from tests.support.soon import until

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")]

LIMIT_S = 300

WORK = """
    import multiprocessing, os, subprocess, sys, tempfile, threading
    from concurrent.futures import ThreadPoolExecutor
    from dataclasses import dataclass
    from typing import Generic, TypeVar
    import pydantic, ray

    lock = threading.Lock()  # it cannot be pickled

    @dataclass
    class Quote:
        price: int = 0

    class Page(pydantic.BaseModel, Generic[TypeVar("T")]):
        pass

    class Refused(Exception):
        pass

    def quote(request):
        from shop.prices import PRICE
        assert type(request) is Quote
        assert quote.__module__ == "shop.work"
        return Quote(PRICE)

    def price(result):
        assert type(result) is Quote
        return result.price

    @ray.remote(num_cpus=0)
    def task(request):
        with lock:
            return quote(request)

    @ray.remote(num_cpus=0, runtime_env={"env_vars": {"OWN": "own"}})
    def variables():
        return os.getenv("OWN"), os.getenv("HOOKED")

    def hook():
        from shop.prices import PRICE
        os.environ["HOOKED"] = str(PRICE)

    @ray.remote(num_cpus=0)
    def refuse():
        raise Refused("sold out")

    @ray.remote(num_cpus=0)
    class Clerk:
        own_lock = threading.Lock()

        def ask(self, request):
            assert type(self).__module__ == "shop.work"
            with lock, self.own_lock:
                return ray.get(task.remote(request))


    def hire():
        fresh = {"env_vars": {"TMPDIR": tempfile.mkdtemp(dir=os.environ["SCRATCH"])}}
        options = {"name": "clerk", "namespace": "shop", "lifetime": "detached"}
        retries = {"max_restarts": -1, "max_task_retries": -1, "get_if_exists": True}
        return Clerk.options(**options, **retries, runtime_env=fresh).remote()

    def in_actor(clerk):
        return price(ray.get(clerk.ask.remote(Quote())))

    async def awaited():
        assert type(await ray.remote(lambda page: page).remote(Page[Quote]())) is Page[Quote]
        try:
            await refuse.remote()
        except Refused:
            return price(await ray.remote(quote).remote(Quote()))

    def in_thread():
        with ThreadPoolExecutor() as pool:
            return price(pool.submit(ray.get, pool.submit(task.remote, Quote()).result()).result())

    def in_children():
        prices = [price(ray.get(task.remote(Quote())))]
        sys.path.insert(0, os.getcwd())
        for method in ("fork", "spawn"):
            with multiprocessing.get_context(method).Pool(1) as pool:
                prices += map(price, pool.map(quote, [Quote()]))
        return [*prices, int(subprocess.check_output([sys.executable, "-m", "shop.tool"]))]

    @ray.remote(num_cpus=0)
    def version_of_helper():
        from ray.util.queue import Queue
        helper = Queue(actor_options={"lifetime": "detached"}).actor
        read = eval("lambda _: os.getenv('PAXOS_RAY_SOURCE_FOLDER')", {"os": os})
        try:
            return ray.get(helper.__ray_call__.remote(read))
        finally:
            ray.kill(helper)
"""

ORDERS = """
    import ray
    from paxos_ray import context, step, workflow
    from shop import work

    class Order:
        @workflow(pinned=True)
        async def bill(self):
            clerk = await step(work.hire)
            await step(work.task.remote, work.Quote())  # the next release replays these
            await step(clerk.ask.remote, work.Quote())
            await step(lambda: context().emit("hired"))
            await context().receive("go")
            return [
                work.price(await step(work.task.remote, work.Quote())),
                await step(work.awaited),
                await step(work.in_thread),
                await step(work.in_actor, clerk),
                await step(lambda: work.in_actor(work.Clerk.remote())),
                *await step.options(detached=True)(work.in_children),
            ]

        @workflow(pinned=True)
        async def fail(self):
            await context().receive("go")
            await step(work.refuse.remote)

        @workflow(pinned=True)
        async def quote_later(self):
            await step(lambda: context().emit("begun"))
            await context().receive("go")
            return await step(work.awaited)

        def variables(self):
            return ray.get(ray.remote(lambda: ray.get(work.variables.remote())).remote())

        def hire(self):
            return work.in_actor(work.hire())

        def quote(self):
            return work.price(ray.get(work.task.remote(work.Quote())))

        def version_of_helper(self):
            return ray.get(work.version_of_helper.remote())
"""

FILES = {
    "shop/work.py": WORK,
    "shop/orders.py": ORDERS,
    "shop/tool.py": "from shop.prices import PRICE; print(PRICE)",
}


def test_all_that_a_run_starts_has_its_version(name, project, tmp_path):
    other = tmp_path / "other"
    (other / "shop").mkdir(parents=True)
    for file, text in {**FILES, "shop/__init__.py": "", "shop/prices.py": "PRICE = -1"}.items():
        (other / file).write_text(dedent(text))
    variables = {"SCRATCH": str(tmp_path), SETUP_HOOK_VARIABLE: "shop.work.hook"}  # as of a job
    options = {"runtime_env": {"working_dir": str(other), "env_vars": variables}}
    island = paxos_ray.launch(name, 1, parliament_floor=1)

    def release(price):
        cls = project.release({**FILES, "shop/prices.py": f"PRICE = {price}"}).Order
        return island.actors(
            "orders", cls, source=True, hosts=1, timeout_s=LIMIT_S, ray_options=options
        )

    orders = release(100)
    failing = orders["b"].fail.start()
    billing = orders["a"].bill.start()
    next(billing.follow())
    orders = release(250)
    assert orders["c"].quote() == 250
    assert orders["c"].variables() == ("own", "250")
    billing.signal("go")
    assert billing.result(LIMIT_S) == [100] * 9
    ray.kill(ray.get_actor("clerk", "shop"))
    failing.signal("go")
    with pytest.raises(sys.modules["shop.work"].Refused) as raised:
        failing.result(LIMIT_S)
    text = "".join(traceback.format_exception(raised.value))
    assert "in refuse" in text
    assert "_paxos_ray_" not in text
    assert orders["c"].version_of_helper() is None


def test_ray_keeps_the_files_only_while_something_can_need_them(name, project, tmp_path):
    def packages():
        return set(_internal_kv_list("gcs://_ray_pkg_paxos_ray_"))

    prices = "from paxos_ray.hosting import task_versions; task_versions.PIN_S = 5; PRICE = 7"
    cls = project.release(
        {**FILES, "shop/prices.py": prices, "shop/__init__.py": "import shop.prices"}
    ).Order
    options = {"runtime_env": {"env_vars": {"SCRATCH": str(tmp_path)}}}
    island = paxos_ray.launch(name, 1, parliament_floor=1)
    orders = island.actors(
        "orders", cls, source=True, hosts=1, timeout_s=LIMIT_S, ray_options=options
    )
    others = packages()
    assert orders["a"].hire() == 7
    (package,) = packages() - others
    _internal_kv_del(package)
    until(lambda: package in packages())  # the host renews it
    island.shutdown()
    time.sleep(6)  # the last pin ends
    assert package in packages()
    ray.kill(ray.get_actor("clerk", "shop"))
    until(lambda: package not in packages())


def test_a_test_island_gives_tasks_an_earlier_version(cluster, project):
    with testing.island() as island:
        cls = project.release({**FILES, "shop/prices.py": "PRICE = 1"}).Order
        run = island.actors("orders", cls, source=True)["a"].quote_later.start()
        next(run.follow())
        island.actors("orders", project.release({"shop/prices.py": "PRICE = 2"}).Order)
        run.signal("go")
        assert run.result(LIMIT_S) == 1
