"""`Legislator.resume` rejects malformed state with a typed error, and changes nothing."""

import pytest

from paxos_ray import InvalidArgument, Legislator
from paxos_ray.core import Kept


@pytest.fixture
def kept():
    founder = Legislator("a")
    founder.bootstrap(0, "rome", {})
    log = founder.log
    return Kept("rome", "rome", log.base, tuple(log), founder.promised, founder.register, True, 1)


@pytest.mark.parametrize(
    ("field", "damage"),
    [
        ("start", lambda _: None),
        ("entries", lambda entries: entries * 2),
        ("entries", lambda entries: tuple(map(tuple, entries))),
        ("promised", lambda _: None),
        ("register", lambda _: ()),
        ("starts", str),
    ],
)
def test_a_malformed_field_is_named(kept, field, damage):
    legislator = Legislator("a")
    with pytest.raises(InvalidArgument, match=f"its {field} is malformed"):
        legislator.resume(1, kept._replace(**{field: damage(getattr(kept, field))}))
    legislator.resume(1, kept)
    assert legislator.government == kept.start
