"""Store the results of Ray tasks in a map, where they survive the program that started the tasks.

    python examples/task_results.py

If an argument of a call is an ObjectRef, the map stores its value. The value of an ObjectRef itself
would be lost when this program ends.
"""

import ray

import paxos_ray

ARTICLES = {"rope": 3, "sail": 40, "mast": 700, "keel": 1_200}


@ray.remote
def appraise(article: str, cost: int) -> dict[str, int]:
    """Compute the price of an article. Stands for a task that takes long."""
    if cost > 1_000:
        raise ValueError(f"a {article} is too dear")
    return {"cost": cost, "price": cost * 3 // 2}


ray.init(include_dashboard=False)
island = paxos_ray.launch("prices", citizens=3, progress=False)
prices = island.map("prices")

tasks = {article: appraise.remote(article, cost) for article, cost in ARTICLES.items()}
responses = [prices.put.remote(article, task) for article, task in tasks.items()]

there, others = paxos_ray.wait(responses, num_returns=2, timeout_s=60)
print("first:", len(there), "then:", len(others))
versions = paxos_ray.gather(*responses, return_exceptions=True).result(timeout_s=60)
for article, version in zip(ARTICLES, versions, strict=True):
    print(f"{article}: {version if isinstance(version, Exception) else prices.get(article)}")
island.shutdown()
