"""Decides when the leader measures its state and records that the island is full."""

import time
from collections.abc import Callable, Iterator

from paxos_ray.core.log import NOTHING
from paxos_ray.machines import Replica
from paxos_ray.machines.classes.deployed_object import DeployedObject
from paxos_ray.machines.replica.meter import StateMeter

SLICE_S, MAX_SLICE_S = 0.002, 0.1
"""How long the leader measures without pausing. Slices grow if its turns are long."""

PAUSE_MS = 5
"""The minimum time between slices."""

_SHARE, _SHARE_WITH_QUOTA, _URGENT_SHARE = 0.01, 0.05, 1.0
_URGENT_ROUNDS = 8
_REPEAT_VERDICT_S = 0.5
_CHECKPOINT_PAUSE_S = 2.0
_CHECKPOINT_BYTES_PER_S = 5e6
_SPEEDUP_WHILE_FULL = 10


class QuotaWatch:
    """Runs a `StateMeter` while the citizen is the leader.

    `renew` starts a checkpoint in the background. Callers must hold the citizen's lock.
    """

    def __init__(
        self, renew: Callable[[DeployedObject], None], clock: Callable[[], float] = time.monotonic
    ) -> None:
        self.meter: StateMeter | None = None
        self._renew = renew
        self._clock = clock
        self._round: Iterator[None] | None = None
        self._applied = NOTHING  # applied position at the last slice
        self._measured_at = self._took_s = 0.0  # end time and duration of the last slice
        self._renewed_at = self._renewal_pause_s = 0.0
        self._verdict: bytes | None = None  # the verdict in flight through the log
        self._verdict_at = 0.0

    def stop(self) -> None:
        """Stop measuring because the citizen is not leading or its replica was replaced."""
        if self.meter is not None:
            self.meter.close()
            self.meter = self._round = self._verdict = None

    def waits_ms(self) -> int | None:
        """Return the time until the current round should continue, or None between rounds."""
        return None if self._round is None else PAUSE_MS

    def poll(self, replica: Replica) -> bytes | None:
        """Measure if due and return the body of any entry that the leader must write."""
        now, (limit, is_full) = self._clock(), replica.quota
        share = self._share(replica)
        pause_s = self._took_s / share
        if replica.applied == self._applied:
            pause_s = PAUSE_MS / 1000
        elif not is_full:  # when full, the first call after a deletion should see the free space
            pause_s = max(pause_s, PAUSE_MS / 1000)
        if self.meter is None:
            self.measure(replica)
        elif now >= self._measured_at + pause_s:
            self.measure(replica, min(max(SLICE_S, share * (now - self._measured_at)), MAX_SLICE_S))
        if limit is None or self.meter is None:
            return None
        pause_s = self._renewal_pause_s / (_SPEEDUP_WHILE_FULL if is_full else 1)
        if now >= self._renewed_at + pause_s and (deployed := self.meter.take_uncertain()):
            extra_s = deployed.size_bytes / _CHECKPOINT_BYTES_PER_S
            self._renewed_at, self._renewal_pause_s = now, _CHECKPOINT_PAUSE_S + extra_s
            self._renew(deployed)
        verdict = self.meter.verdict()
        if verdict == self._verdict and now < self._verdict_at + _REPEAT_VERDICT_S:
            return None
        self._verdict, self._verdict_at = verdict, now
        return verdict

    def _share(self, replica: Replica) -> float:
        """Return the time to spend measuring, as a fraction of the time for other work.

        Measuring is urgent if the state may reach its quota within a few rounds.
        """
        meter, (limit, is_full) = self.meter, replica.quota
        if limit is None or meter is None:
            return _SHARE
        is_near = meter.total is None or meter.total + _URGENT_ROUNDS * meter.growth >= limit
        return _URGENT_SHARE if is_near and not is_full else _SHARE_WITH_QUOTA

    def measure(self, replica: Replica, slice_s: float = SLICE_S) -> None:
        """Measure for one slice, or to the end of the round."""
        began = self._clock()
        self.meter = self.meter or replica.new_meter()
        self._round = self._round or self.meter.measuring()
        for _ in self._round:
            if self._clock() >= began + slice_s:
                break
        else:
            self._round = None
        self._applied, self._measured_at = replica.applied, self._clock()
        # A longer slice was either paid for in advance or spent waiting for a CPU.
        self._took_s = min(self._measured_at - began, SLICE_S)
