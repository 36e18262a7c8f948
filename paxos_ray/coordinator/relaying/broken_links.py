"""Tells a broken link from a lost node, and keeps two relays from fighting over one.

Relays on the two ends of a broken link reach different voters. Each would lose the pulses to the
voter that only the other can reach, so the leader would keep stepping down. Instead, the relay that
cannot reach the whole majority leaves the leader's pulses to the other one. It still submits its
clients' calls to the leader, so a leader that both can reach serves all clients.
"""

import asyncio
from collections.abc import Callable, Mapping

from paxos_ray.coordinator.relaying.discovery import SoleRelayDetector
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.coordinator.relaying.witnesses import Verdict, ask_witnesses
from paxos_ray.core.government import Government
from paxos_ray.transport.probes import PROCESS_TIMEOUT_S, process_answers, raylet_address
from paxos_ray.wire.reports import RayAddress
from paxos_ray.wire.settings import DEPUTIES

CHECK_INTERVAL_S = 1.0
"""How long a citizen is silent before its link is checked, and the interval between checks."""

TAKEOVER_PINGS = 2
"""How many ping intervals the leader's pulse waits for another relay before this one takes it."""


class BrokenLinks:
    """One relay's knowledge of the processes that only others can reach.

    `government` returns the latest government. `on_broken` receives the address at the other end of
    a newly broken link.
    """

    def __init__(
        self,
        members: Mapping[str, Member],
        government: Callable[[], Government | None],
        ping_s: float,
        on_broken: Callable[[str], None],
    ) -> None:
        self.addresses: dict[str, str] = {}
        """The IP address of each citizen or deputy behind a broken link, by ID or name."""
        self.served: dict[Member, float] = {}
        """The silent majority members that another relay reaches, each with its `hung_at`."""
        self._members = members
        self._government = government
        self._on_broken = on_broken
        self._takeover_s = TAKEOVER_PINGS * ping_s
        self._sole_relay = SoleRelayDetector(self._takeover_s)
        self._is_closed = False

    # -- sharing the leader with another relay ------------------------------------------------

    @property
    def separates_relays(self) -> bool:
        """Whether a deputy is behind a broken link, and cannot reach this node's citizens."""
        return not self.addresses.keys().isdisjoint(DEPUTIES)

    def on_government(self, government: Government) -> None:
        """Note the silent members of a new majority. They accepted it, so a relay reaches them."""
        majority = (self._members.get(id) for id in government.majority)
        self.served = {m: m.hung_at for m in majority if m is not None and m.hung_at is not None}
        self._sole_relay = SoleRelayDetector(self._takeover_s)

    def on_leader_turn(self, id: str, is_stalled: bool) -> None:
        """Note whether the leader has a pulse that no relay has taken since its previous turn."""
        now = asyncio.get_running_loop().time()
        self._sole_relay.observe(id, is_stalled, now)
        if self._sole_relay.is_alone(now):
            self.served = {}

    def defers_to_other_relay(self) -> bool:
        """Return whether only another relay can deliver the leader's pulses, and it still does."""
        self.served = {member: at for member, at in self.served.items() if member.hung_at == at}
        return bool(self.served)

    # -- finding broken links -----------------------------------------------------------------

    async def run(self) -> None:
        """Check the links to silent citizens until `close` is called."""
        while not self._is_closed:
            await asyncio.sleep(CHECK_INTERVAL_S)
            since = asyncio.get_running_loop().time() - CHECK_INTERVAL_S
            government, silent = self._government(), {}
            for id, citizen in {} if government is None else government.citizens.items():
                member = self._members.get(id)
                if member and member.hung_at and member.hung_at <= since and not member.dead:
                    silent[id] = self._check_citizen(member, str(citizen.properties.get("node")))
            for id in self.addresses.keys() - {*silent, *DEPUTIES}:
                self.on_answer(id)
            await asyncio.gather(*silent.values())

    def close(self) -> None:
        """Stop `run`."""
        self._is_closed = True

    def on_answer(self, id: str) -> None:
        """Note that a citizen or deputy responds, or is no longer needed."""
        self.addresses.pop(id, None)

    async def is_lost(self, id: str, address: RayAddress) -> bool:
        """Return whether a majority of the voters cannot reach a silent process either.

        If only this relay cannot, its link counts as broken until `on_answer` is called. Existing
        connections stay stuck for a while after the repair, because of TCP's backoff.
        """
        if await process_answers(address, PROCESS_TIMEOUT_S):
            return False
        verdict = await self.ask_voters(address)
        if verdict is Verdict.LOST:
            self.on_answer(id)
        # The second probe shows that the process did not simply return in the meantime.
        elif verdict is Verdict.REACHABLE and not await process_answers(address, PROCESS_TIMEOUT_S):
            if address[0] not in self.addresses.values():
                self._on_broken(address[0])
            self.addresses[id] = address[0]
        return verdict is Verdict.LOST

    async def ask_voters(self, address: RayAddress) -> Verdict:
        """Have the responding voters probe the process at this address."""
        government, members = self._government(), self._members
        voters = () if government is None else government.parliament
        witnesses = [members[id].citizen for id in voters if id in members and members[id].able]
        return await ask_witnesses(witnesses, len(voters), address)

    async def _check_citizen(self, member: Member, node: str) -> None:
        address = None if member.introduction is None else member.introduction.ray_address
        if (address := address or await raylet_address(node)) is not None:
            await self.is_lost(member.id, address)
