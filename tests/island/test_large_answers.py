"""Large responses on a real Ray are complete or rejected. A watch reports that it missed events."""

from collections.abc import Iterator
from typing import Any

import pytest

from paxos_ray import EventsGone, Island, Limits, TooLarge, launch
from tests.support.soon import SOON_S

pytestmark = pytest.mark.slow

KEYS = 1_500  # more than fit into one answer


@pytest.fixture(scope="module")
def island(cluster: str) -> Iterator[Island]:
    limits = Limits(answer_bytes=18_000, event_bytes=50_000, transaction_calls=KEYS)
    island = launch("answering", audit_s=0, limits=limits)
    yield island
    island.shutdown()


@pytest.fixture(scope="module")
def stock(island: Island) -> Any:
    stock = island.map("stock")
    puts = [("put", f"{number:04}", number) for number in range(KEYS)]
    with stock.watch() as changes:
        stock.transaction([], puts, timeout_s=SOON_S)
        with pytest.raises(EventsGone) as gone:
            changes.next(SOON_S)
        stock.put("more", 1, timeout_s=SOON_S)
        with stock.watch(after=gone.value.earliest) as on:
            assert on.next(SOON_S).key == "more"  # type: ignore[union-attr]
    with pytest.raises(TooLarge, match="transaction_calls"):
        stock.transaction([], [*puts, *puts])
    return stock


@pytest.mark.parametrize("consistency", ["linearizable", "session", "eventual"])
def test_a_large_response_is_complete_or_rejected(stock: Any, consistency: Any) -> None:
    ask = stock.range.options(consistency=consistency)
    items, cursor = ask("", None, 1_200, timeout_s=SOON_S)
    assert [item[:2] for item in items] == [(f"{number:04}", number) for number in range(1_200)]
    assert cursor == "1200"
    with pytest.raises(TooLarge, match=r"more than 18,000 bytes .* cursor"):
        ask(timeout_s=SOON_S)
