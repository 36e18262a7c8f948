"""Schedule plans. The seed determines all sizes, times and fault rates."""

from dataclasses import dataclass, replace
from random import Random
from typing import Any

from tests.simulator.world.base import CitizenSettings
from tests.simulator.world.network import NetworkConditions

RARE = (0.0, 0.0, 0.0, 0.002, 0.01, 0.03)
OFTEN = (0.0, 0.0, 0.01, 0.05, 0.2)
PLENTY = 1 << 20  # entries or bytes: more than any schedule needs

RATES = {
    "ambush": (0.0, 0.05, 0.2, 0.5),
    "collapse": (0.0, 0.05, 0.3),
    "hints": (0.0, 0.5, 1.0),
    "crash": (0.0, 1.0, 2.0),
    "cut": (0.0, 1.0, 2.0, 3.0),
    "emigrate": (0.0, 0.5, 1.0),
    "newcomer": (0.0, 0.5, 1.0),
    "spurious": (0.0, 0.5, 2.0),
    "coordinator": (0.0, 0.3, 1.0),
    "coup": (0.0, 0.0, 1.0, 2.0),
    "pause": (0.0, 0.5, 1.0),
    "storm": (0.0, 0.0, 0.5, 1.0),
}
"""A plan's fault-rate fields, and the values that a seed chooses from."""


@dataclass(frozen=True, slots=True)
class SchedulePlan:
    """The parameters of a schedule.

    Rates are probabilities, times are in milliseconds, and intervals between events are means.
    """

    settings: CitizenSettings
    conditions: NetworkConditions
    population: int  # the number of citizens that the coordinator maintains
    founding: int  # the number of citizens before the faults begin
    faults_ms: int  # the duration of the fault phase
    write_ms: int
    read_ms: int
    nemesis_ms: int
    reads_at_oldest: float
    skew_ms: int
    late_ms: int
    load_ms: int
    ambush: float  # a fault right after a commit: per government, and a tenth of that per batch
    collapse: float  # a majority member runs for election, per pending government
    hints: float  # a death is reported to a live citizen immediately
    crash: float  # relative frequencies of the faults
    cut: float
    emigrate: float
    newcomer: float
    spurious: float  # a false report of the leader's death
    coordinator: float  # all carriers die
    coup: float  # the leader is partitioned, and the others elect a new one
    pause: float
    storm: float  # most messages are lost, duplicated or delayed
    burst: int  # the number of writes in an occasional burst
    checks_stability: bool  # whether to check that the island stays settled
    blind: float = 0.0  # a cut in the replication tree; also a fifth of that per pending government
    hand_over: float = 0.0  # relative frequency


def draw(seed: int) -> SchedulePlan:
    """Generate the plan for a seed."""
    random = Random(f"plan {seed}")
    pick = random.choice
    ping = pick((20, 50, 100))
    timeout = ping * pick((3, 4, 5, 8))
    size, floor = pick(((5, 3), (5, 3), (5, 3), (3, 3), (3, 1), (5, 1), (7, 3), (4, 2)))
    batch = pick((1, 2, 3, 3, PLENTY))
    catch_up = pick((2, 2, 3, PLENTY))
    catch_up_bytes = pick((48, PLENTY, PLENTY))
    population = pick((2, 3, 3, 4, 5, 5, 6, 7))
    settings = CitizenSettings(
        parliament_size=size,
        parliament_floor=floor,
        ping=ping,
        timeout=timeout,
        batch_entries=batch,
        batch_bytes=pick((48, PLENTY)),
        catch_up_entries=catch_up,
        catch_up_bytes=catch_up_bytes,
    )
    # At two entries per pulse, a citizen never catches up with the entries written in the meantime.
    unbounded = catch_up == catch_up_bytes == PLENTY
    longest = 12 * timeout if unbounded else 2 * timeout
    plan = SchedulePlan(
        settings=settings,
        conditions=_conditions(random, ping, timeout),
        population=population,
        founding=pick((1, population, population, population)),
        faults_ms=ping * pick((12, 20, 30, 45)),
        write_ms=int(ping * pick((0.2, 0.5, 1, 2))) + 1,
        read_ms=int(ping * pick((0.3, 1, 2))) + 1,
        nemesis_ms=int(ping * pick((1, 2, 4))),
        reads_at_oldest=pick((0.0, 0.5, 1.0)),
        skew_ms=pick((0, 1000, 10_000_000)),
        late_ms=pick((0, ping // 2)),
        load_ms=min(pick((2, ping, 2 * timeout, 12 * timeout)), longest),
        **{name: pick(rates) for name, rates in RATES.items()},
        burst=pick((1, 1, 5, 20)) if unbounded else 1,
        checks_stability=pick((True, False, False, False)),
    )
    # A citizen that still has no state after `acclimation` ms is removed. In the absence of faults,
    # that must be long enough to receive the log and load the state.
    can_load_in_time = catch_up_bytes == PLENTY and plan.load_ms <= 2 * timeout
    if pick((True, False, False)) and can_load_in_time:
        plan = replace(plan, settings=replace(settings, acclimation=6 * timeout))
    plan = _growing(plan, random) if random.random() < 0.125 else plan
    plan = _long_timeouts(plan, random) if random.random() < 0.0625 else plan
    return replace(plan, hand_over=2.0) if random.random() < 0.0625 else plan


def _growing(plan: SchedulePlan, random: Random) -> SchedulePlan:
    """Return a plan in which the island grows while clients write.

    Citizens are often slow or partitioned. Other faults are rare.
    """
    pick = random.choice
    ping, timeout = plan.settings.ping, plan.settings.timeout
    settings = replace(
        plan.settings,
        parliament_size=5,
        parliament_floor=pick((1, 3)),
        catch_up_entries=2,
        catch_up_bytes=PLENTY,
        acclimation=None,
    )
    rates: dict[str, Any] = {
        **dict.fromkeys(("ambush", "cut", "coordinator", "coup", "storm"), 0.0),
        **dict.fromkeys(("crash", "emigrate", "newcomer", "spurious", "pause"), 0.1),
        "blind": 2.0,
    }
    return replace(
        plan,
        settings=settings,
        conditions=replace(plan.conditions, limit_ms=timeout - 1, patience=1.0),
        population=pick((3, 5, 5, 5)),
        founding=pick((1, 1, 3)),
        faults_ms=60 * ping,
        write_ms=int(ping * pick((0.2, 0.3, 0.5))) + 1,
        burst=1,
        load_ms=pick((2, ping, timeout)),
        nemesis_ms=ping * pick((4, 8, 16)),
        **rates,
    )


def _long_timeouts(plan: SchedulePlan, random: Random) -> SchedulePlan:
    """Return a plan with a timeout of ten pings (as on Ray) or more.

    Carriers wait about as long.
    """
    pick = random.choice
    ping = plan.settings.ping
    timeout = ping * pick((10, 10, 20))
    acclimation = None if plan.settings.acclimation is None else 6 * timeout
    return replace(
        plan,
        settings=replace(plan.settings, timeout=timeout, acclimation=acclimation),
        conditions=replace(
            plan.conditions,
            slow_ms=pick((ping, timeout, 3 * timeout)),
            limit_ms=pick((timeout // 2, timeout * 4 // 5, timeout, 2 * timeout)),
        ),
        faults_ms=max(plan.faults_ms, 4 * timeout),
    )


def _conditions(random: Random, ping: int, timeout: int) -> NetworkConditions:
    pick = random.choice
    return NetworkConditions(
        lose_request=pick(RARE),
        lose_reply=pick(RARE),
        double=pick(OFTEN),
        slow=pick(RARE),
        slow_ms=pick((ping, timeout, 3 * timeout)),
        least_ms=1,
        spread_ms=pick((1, ping // 8, ping // 3)) + 1,
        limit_ms=pick((ping, timeout // 2, timeout * 3 // 4)),
        patience=pick((1.0, 0.3)),
        refuse=pick((0.0, 0.3, 1.0)),
        prompt=pick((True, False)),
        dies=pick(RARE),
        dies_late=pick(RARE),
        slow_carrier=pick(RARE),
    )


def stormy(plan: SchedulePlan) -> NetworkConditions:
    """Return network conditions that lose, duplicate or delay most messages."""
    conditions = plan.conditions
    slow_ms = max(conditions.slow_ms, plan.settings.timeout)
    return replace(
        conditions, lose_request=0.3, lose_reply=0.3, double=0.3, slow=0.3, slow_ms=slow_ms
    )


def slow(plan: SchedulePlan) -> NetworkConditions:
    """Return conditions in which many messages take as long as the sender's timeout."""
    timeout = plan.settings.timeout
    return replace(plan.conditions, slow=0.6, slow_ms=timeout, limit_ms=timeout - 1, patience=1.0)


def calm(plan: SchedulePlan) -> NetworkConditions:
    """Return fault-free network conditions."""
    conditions = plan.conditions
    limit = max(conditions.limit_ms, 2 * (conditions.least_ms + conditions.spread_ms) + 1)
    return NetworkConditions(
        spread_ms=conditions.spread_ms, limit_ms=limit, prompt=conditions.prompt
    )
