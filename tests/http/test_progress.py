"""With `show_progress`, the status of a run has its latest output, and what it waits for."""

import asyncio
from dataclasses import replace
from typing import Any

import pytest

import paxos_ray
from paxos_ray import Limit, context, step
from tests.http.shop import SECRET, Line
from tests.support.soon import until

ODD = 'it\'s "odd"; \\, a timer'


def draft() -> None:
    if context().attempt == 1:
        for word in ("void", "words", "of", "an", "attempt"):
            context().emit(word)
        raise ValueError(SECRET)


def refuse() -> None:
    raise ValueError(SECRET)


class Job:
    @paxos_ray.workflow
    async def write(self) -> None:
        context().emit(Line(article="rope"))
        await step.options(attempts=2, pause_s=0)(draft)
        await context().receive("go")
        context().emit(b"\xff")

    @paxos_ray.workflow
    async def linger(self) -> None:
        retried = step.options(attempts=2, pause_s=3_600, max_pause_s=3_600, label=SECRET)(refuse)
        signals = map(context().receive, ("go", ODD))
        await asyncio.gather(*signals, retried, asyncio.sleep(3_600))

    @paxos_ray.workflow
    async def queue(self, steps: int) -> None:
        limited = step.options(limit="model", label=f"{SECRET}; a timer")
        await asyncio.gather(*(limited(refuse) for _ in range(steps)))


@pytest.fixture
def jobs(paxos_island: Any) -> Any:
    return paxos_island.actors("jobs", Job, hosts=1, limits={"model": Limit(at_once=1)})


@pytest.fixture
def site(jobs: Any, listen: Any) -> Any:
    from fastapi import FastAPI

    from paxos_ray.http import router

    def site(**options: Any) -> Any:
        app = FastAPI()
        app.include_router(router(jobs, Job, methods=["write", "linger", "queue"], **options))
        return listen(app, "")

    return site


def await_waits(web: Any, run: Any, *expected: tuple[str, str | None]) -> dict[str, Any]:
    def status() -> Any:
        response = web.get(f"/{run.key}/runs/{run.id}")
        assert SECRET not in response.text
        waits = [(each["kind"], each["name"]) for each in response.json()["waits_for"]]
        return waits == list(expected) and response.json()

    return until(status)


def test_the_latest_output_is_one_that_counts(site: Any, jobs: Any) -> None:
    web = site(show_progress=True)
    run = jobs["a"].write.start()
    status = await_waits(web, run, ("signal", "go"))
    assert status["outputs"] == 7
    assert status["latest_output"].keys() == {"id", "article", "count"}
    run.signal("go")
    run.result()
    assert await_waits(web, run)["latest_output"] is None


def test_waits_have_no_text_for_operators(site: Any, jobs: Any) -> None:
    web = site(show_progress=True)
    run = jobs["a"].linger.start()
    await_waits(web, run, ("signal", "go"), ("signal", ODD), ("step", "refuse"), ("timer", None))
    assert await_waits(web, jobs["a"].write.start(), ("actor", None))["latest_output"] is None
    jobs.stop_admission("model")
    await_waits(web, jobs["b"].queue.start(1), ("step", "refuse"), ("limit", None))
    await_waits(web, jobs["c"].queue.start(2), ("step", None), ("limit", None))


def test_a_run_behind_paused_ones_shows_neither_their_errors_nor_their_keys(jobs: Any) -> None:
    from paxos_ray.http.runs import waits_of
    from paxos_ray.machines.actors.methods.base import _describe_paused

    paused = type("Record", (), {"id": "r", "key": "sacme/ann", "note": f"the signal '{SECRET}'"})
    status = replace(jobs["a"].write.start().status(), state="queued")
    for kind in ("actor", "limit"):
        text = _describe_paused(paused, is_of_actor=kind == "actor")
        assert list(map(dict, waits_of(replace(status, waits_for=text)))) == [
            {"kind": kind, "name": None}
        ]


@pytest.mark.parametrize("group", ["my orders", "ann's"])
def test_an_odd_step_name_reveals_no_part_of_the_text(jobs: Any, group: str) -> None:
    from paxos_ray.http.runs import waits_of

    text = f"the step {group}.add at the actor 'acme/ann', a timer"
    status = replace(jobs["a"].write.start().status(), state="running", waits_for=text)
    assert [(each.kind, each.name) for each in waits_of(status)] == [
        ("step", None),
        ("timer", None),
    ]


def test_it_is_off_by_default_and_described_if_on(site: Any, jobs: Any) -> None:
    added = {"latest_output", "waits_for"}
    run = jobs["a"].write.start()
    for options, expected in (({}, set()), ({"show_progress": True}, added)):
        web = site(**options)
        shown = web.get(f"/a/runs/{run.id}").json().keys()
        assert shown & added == expected
        schemas = web.app.openapi()["components"]["schemas"]
        (described,) = (each for name, each in schemas.items() if name.startswith("Status"))
        assert set(described["required"]) == shown


def test_the_option_of_the_command(
    jobs: Any, paxos_island: Any, listen: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    from paxos_ray.cli.app import app

    def serve(name: str, api: Any, *_: Any) -> None:
        _, make_app = api.load(is_embedded=True)
        web = listen(make_app(paxos_island, None), "")
        is_described.append("latest_output" in web.get("/openapi.json").text)

    is_described = []
    monkeypatch.setattr("paxos_ray.cli.commands.http._serve_embedded", serve)
    words = ["http", "shop", "jobs", f"{__name__}:Job", "--method=write", "--port=0", "--embed=x"]
    for option in ([], ["--show-progress"]):
        with pytest.raises(SystemExit, match="0"):
            app(args=[*words, *option])
    assert is_described == [False, True]
