"""An actor that leaves a marker in each place where the island can have its data."""

import re
from datetime import timedelta
from typing import Any

from paxos_ray import DoNotRetry, DurableList, context, query, step, workflow
from tests.support.soon import until

DAY = timedelta(days=1)
LONG_KEY = "k" * 256

PLACES = {
    *("state", "item", "timer", "delayed", "dead", "answer", "hashed", "result", "output", "tag"),
    *("error", "open", "signal", "checkpoint", "queued", "early", "waiting", "lost"),
}


def marker(place: str) -> str:
    return f"Elm Street 7 <{place}>"


def places_in(data: bytes) -> set[str]:
    return {place.decode() for place in re.findall(rb"Elm Street 7 <(\w+)>", data)}


def echo(value: Any) -> Any:
    return value


def save_and_fail(value: Any) -> None:
    context().checkpoint(value)
    raise DoNotRetry(marker("error"))


class Customer:
    def __init__(self) -> None:
        self.address = ""
        self.letters: DurableList[str] = DurableList()

    def move(self, address: str) -> str:
        self.address = address
        return address

    def repeat(self, value: Any) -> Any:
        return value

    def subscribe(self, letter: str, reminder: str) -> None:
        self.letters.append(letter)
        context().every(DAY, "repeat", reminder)

    def refuse(self, why: str) -> None:
        raise DoNotRetry(why)

    def pass_on(self, run: Any, value: Any) -> None:
        run.signal("note", value)

    def erase(self, group: Any, key: str) -> bool:
        return group.erase(key)

    @query
    def where(self) -> str:
        return self.address

    @workflow
    async def order(self, value: Any, output: Any = None) -> Any:
        context().emit(output)
        return await step(echo, value)

    @workflow
    async def fail(self, checkpoint: Any) -> None:
        await step(save_and_fail, checkpoint)

    @workflow
    async def wait(self, value: Any = None) -> Any:
        await context().receive("note")
        return await context().receive("go")


def fill(customers: Any, key: str) -> None:
    """Put a marker into each of the `PLACES`."""
    actor = customers[key]
    actor.move(marker("state"))
    actor.subscribe(marker("item"), marker("timer"))
    actor.repeat.options(delay_ms=DAY).send(marker("delayed"))
    actor.refuse.send(marker("dead"))
    actor.repeat.options(idempotency_key="answer")(marker("answer"))
    actor.repeat.options(idempotency_key=LONG_KEY)(marker("hashed"))
    order = actor.order.options(run_id="order", tags={"street": marker("tag")})
    order.start(marker("result"), marker("output")).result()
    assert actor.fail.start(marker("checkpoint")).wait().state == "failed"
    customers["clerk"].pass_on(customers.run(key, "unknown"), marker("lost"))
    run = actor.wait.options(run_id="open").start(marker("open"))
    run.signal("note", marker("signal"), idempotency_key="signal")
    until(lambda: "go" in (run.status().waits_for or ""))
    actor.wait.start(marker("queued")).signal("note", marker("early"))
    actor.repeat.send(marker("waiting"))
