"""The Legislator: a pure, deterministic, replayable Multi-Paxos participant."""

from typing import TYPE_CHECKING

from paxos_ray import lazy

# Pickled positions refer to this module. If it is not loaded, cloudpickle pickles the class by
# value instead.
from paxos_ray.core.promise import Ballot as Ballot
from paxos_ray.core.promise import Position as Position
from paxos_ray.core.promise import Promise as Promise

if TYPE_CHECKING:  # `lazy.export` reads these imports
    from paxos_ray.core.government import Citizen as Citizen
    from paxos_ray.core.government import Government as Government
    from paxos_ray.core.legislator import Legislator as Legislator
    from paxos_ray.core.log import Entry as Entry
    from paxos_ray.core.messages import Envelope as Envelope
    from paxos_ray.core.messages import Kept as Kept
    from paxos_ray.core.messages import Outcome as Outcome
    from paxos_ray.core.messages import Pulse as Pulse
    from paxos_ray.core.messages import Receipt as Receipt
    from paxos_ray.core.messages import Reply as Reply
    from paxos_ray.core.messages import Request as Request

lazy.export(globals())
