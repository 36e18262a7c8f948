"""`context(kind)` returns the method's context only if it is of that kind."""

import re
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

import paxos_ray
from paxos_ray import ActorContext, Context, NoContext, RunContext, StepContext, context
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import encode_raise
from paxos_ray.testing import LocalIsland
from tests.machines.conftest import ScriptedLog
from tests.machines.shop import Shop


def accepted_kinds() -> list[str]:
    names = []
    for kind in (Context, ActorContext, RunContext, StepContext):
        with suppress(NoContext):
            if context(kind) is context():
                names.append(kind.__name__)
    return names


@paxos_ray.replicated
class Replicated:
    def change(self) -> list[str]:
        return accepted_kinds()

    @paxos_ray.query
    def read(self) -> list[str]:
        return accepted_kinds()


class Durable:
    def change(self) -> list[str]:
        return accepted_kinds()

    def expect(self, kind: Any) -> None:
        context(kind)

    @paxos_ray.workflow
    async def nap(self) -> None:
        await context().sleep(1)

    @paxos_ray.workflow
    async def work(self) -> list[list[str]]:
        return [accepted_kinds(), await paxos_ray.step(accepted_kinds)]


def test_each_method_has_its_kind(island: LocalIsland) -> None:
    replicated = island.deploy("replicated", Replicated)
    actor = island.actors("all", Durable)[1]
    assert accepted_kinds() == []
    assert replicated.change() == replicated.read() == ["Context"]
    assert actor.change() == ["ActorContext"]
    assert actor.work() == [["ActorContext", "RunContext"], ["ActorContext", "StepContext"]]


def test_the_error_names_both_kinds(island: LocalIsland) -> None:
    actor = island.actors("all", Durable)[1]
    with pytest.raises(NoContext, match=r"context\(RunContext\) .* of type ActorContext"):
        actor.expect(RunContext)
    with pytest.raises(paxos_ray.InvalidArguments, match="takes a class"):
        actor.expect("actor")


def test_a_context_says_how_to_sleep(island: LocalIsland) -> None:
    with pytest.raises(AttributeError, match=r"await asyncio\.sleep"):
        island.actors("all", Durable)[1].nap()


def test_below_its_level_a_kind_fails_as_on_older_citizens() -> None:
    shop = Shop(ScriptedLog())
    shop.log.append(encode_raise(Feature.CONTEXT_KINDS - 1, ()))
    shop.deploy(Replicated)
    with pytest.raises(TypeError, match="takes 0 positional arguments but 1 was given"):
        shop.call("change")


@pytest.mark.parametrize("kind", [ActorContext, RunContext, StepContext])
def test_an_editor_offers_only_the_members_of_the_reference(kind: type) -> None:
    pages = (Path(__file__).parents[2] / "docs" / "api").glob("*.md")
    reference = "".join(page.read_text("utf-8") for page in pages)
    pattern = rf"::: paxos_ray\.(?:ActorContext|{kind.__name__})\s+options:\s+members: \[(.*)\]"
    documented = {name for names in re.findall(pattern, reference) for name in names.split(", ")}
    assert {name for name in dir(kind) if not name.startswith("_")} == documented
