"""The static types of contexts. Only mypy reads this file. It reports each unused `ignore`."""

from typing import Any, assert_type

from paxos_ray import ActorContext, Actors, Context, Counter, RunContext, StepContext, context


def kinds() -> None:
    assert_type(context(Context), Context)
    assert_type(context(ActorContext).attempt, int)
    assert_type(context(ActorContext).island.counter("sold"), Counter)
    assert_type(context(ActorContext).actors, Actors[Any])
    assert_type(context(RunContext).patched("tax"), bool)
    assert_type(context(StepContext).is_cancelled, bool)


def without_a_kind() -> Context:
    assert_type(context().fresh_id(), str)
    assert_type(context().call_id, str)
    assert_type(context().run_id, str)
    assert_type(context().cron("0 2 * * *", "sweep", zone="Asia/Tokyo"), str)
    return context()


def mistakes() -> None:
    context(Context).delete()  # type: ignore[attr-defined]
    context(Context).cron("0 2 * * *", "sweep")  # type: ignore[attr-defined]
    context(ActorContext).emit(1)  # type: ignore[attr-defined]
    context(RunContext).publish(1)  # type: ignore[attr-defined]
    context(StepContext).patched("tax")  # type: ignore[attr-defined]
    context(StepContext).after(5, "expire")  # type: ignore[misc]
    context(ActorContext).island.shutdown()  # type: ignore[attr-defined]
    context("actor")  # type: ignore[call-overload]
