"""A queue of numbered nodes with tracked consumers, untracked iterators and listeners.

`paxos_ray.core` keeps its log in this queue. The queue depends on no other part of paxos_ray and
can be used on its own.
"""

from typing import TYPE_CHECKING

from paxos_ray import lazy

if TYPE_CHECKING:
    from paxos_ray.procession.errors import Destroyed as Destroyed
    from paxos_ray.procession.errors import Ended as Ended
    from paxos_ray.procession.errors import Full as Full
    from paxos_ray.procession.errors import InvalidSetting as InvalidSetting
    from paxos_ray.procession.errors import ProcessionError as ProcessionError
    from paxos_ray.procession.errors import Shifted as Shifted
    from paxos_ray.procession.errors import TimedOut as TimedOut
    from paxos_ray.procession.heft import Heft as Heft
    from paxos_ray.procession.listener import Listener as Listener
    from paxos_ray.procession.listener import Metrics as Metrics
    from paxos_ray.procession.node import EMPTY as EMPTY
    from paxos_ray.procession.node import END as END
    from paxos_ray.procession.node import Absent as Absent
    from paxos_ray.procession.node import Node as Node
    from paxos_ray.procession.queue import Procession as Procession
    from paxos_ray.procession.search import Search as Search
    from paxos_ray.procession.shifter import Shifter as Shifter
    from paxos_ray.procession.throttle import Outlet as Outlet
    from paxos_ray.procession.throttle import Throttle as Throttle
    from paxos_ray.procession.walk import Walk as Walk

lazy.export(globals())
