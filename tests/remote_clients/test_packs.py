"""A client in another process reads packed items."""

import pytest

from tests.durable.packed_blocks import block

pytestmark = pytest.mark.slow


def test_packed_items_can_be_inspected(shop):
    shop.start_worker(
        "from tests.durable.packed_blocks import Blocks; "
        'island.actors("blocks", Blocks)["a"].write(range(150), 0, 65_536)'
    )
    items = shop.attach().actors("blocks").inspect_items("a", "blocks", after=126, limit=2)
    assert items == {key: block(key, 0, 65_536) for key in (127, 128)}  # one spans two pieces
