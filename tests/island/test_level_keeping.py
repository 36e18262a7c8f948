"""What a renewal does with the feature level. Runs without Ray.

`tests/released/test_rollback.py` interrupts real upgrades.
"""

import signal
import threading
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from paxos_ray import Island, Position, TimedOut
from paxos_ray.cli.exit_codes import CommandError
from paxos_ray.cli.output import advice
from paxos_ray.client.interfaces import NoAnswer
from paxos_ray.island import level_keeping, renewal
from paxos_ray.island.level_keeping import LevelState, outcome_of
from paxos_ray.machines.level import LEVEL, OLDEST_SERVED
from paxos_ray.wire.codec import seal
from paxos_ray.wire.messages import ClientAnswer
from paxos_ray.wire.settings import TargetSize
from tests.core.harness import government
from tests.support.soon import SOON_S

OLD = LEVEL - 1
KEY = b"paxos_ray:kept-level-1:rome"
PERMANENT, TEMPORARY, NONE = b"%d" % OLD, b"0%d" % OLD, b"0"


class Citizen:
    """Offers its highest level unless it keeps one."""

    def __init__(self, highest=LEVEL, kept=0):
        self.highest, self.kept = highest, kept
        self.error = None
        self.introduce = Mock(**{"remote.return_value.wait": lambda _: self.introduction()})

    def introduction(self):
        return SimpleNamespace(level=self.kept or self.highest, highest_level=self.highest)

    def request(self, request):
        if self.error is None:
            self.kept = request.level
        return Mock(**{"get.side_effect": self.error, "wait.side_effect": self.error})


class Cluster:
    """Stands in for an island's `Control`, its coordinator and Ray's key-value store."""

    def __init__(self, monkeypatch):
        self.values = {}
        self.level = OLD
        self.citizens = {id: Citizen(highest=OLD) for id in "abc"}
        self.is_raise_in_flight = False
        self.to_renew = ()
        self.stages = {}
        """What happens in each stage of a renewal, by the name of its function."""
        self.client = Mock(island="shop", level=0, read=self._read)
        self.client.link.citizens = lambda: tuple(self.citizens)
        self.client.link.citizen = lambda id: self.citizens[id]

        kv = "ray.experimental.internal_kv"
        monkeypatch.setattr(f"{kv}._internal_kv_get", self.values.get)
        monkeypatch.setattr(f"{kv}._internal_kv_put", lambda k, v, _: self.values.update({k: v}))
        monkeypatch.setattr(level_keeping, "call_ray", lambda function, *rest: function(*rest))
        monkeypatch.setattr(level_keeping, "tell_coordinator", Mock())
        for name in ("checks", "check_size", "restart_starters", "report_outcome"):
            monkeypatch.setattr(renewal, name, Mock())
        for name in ("check_relays", "replace_citizens", "restart_relays", "renew_hosts"):
            monkeypatch.setattr(renewal, name, lambda *_, name=name: self._run_stage(name))

    def renew(self, **options):
        island = Mock(_control=self, **{"government.return_value": government("abc")})
        island.status.return_value = Mock(citizens=[], level=None)
        Island.renew(island, **options)

    def interrupt(self, stage="replace_citizens", error=KeyboardInterrupt, **options):
        """Renew until `stage`, and return the exception."""
        self.stages[stage] = Mock(side_effect=error)
        with pytest.raises(error) as raised:
            self.renew(**options)
        del self.stages[stage]
        return raised.value

    def replace(self, ids="abc"):
        """Replace citizens as the coordinator would, and raise the level if they all offer that."""
        for id in ids:
            self.citizens[id] = Citizen(kept=int(self.values.get(KEY, 0)))
        self.set_size()

    def _run_stage(self, name):
        self.stages.get(name, self.replace if name == "replace_citizens" else bool)()

    def _read(self, _):
        self.client.level = self.level
        return Mock()

    def progress(self, _):
        return Mock(
            republic="rome",
            government=government("abc"),
            target=TargetSize(1, 3),
            to_renew=self.to_renew,
        )

    def set_size(self, *_):
        offered = min(citizen.introduction().level for citizen in self.citizens.values())
        self.level = max(self.level, offered)

    def ask(self, call, _deadline):
        assert call.method == "write"
        if self.is_raise_in_flight:
            self.level = LEVEL
        return seal(ClientAnswer(Position(1, 1), b"", self.level))


@pytest.fixture
def cluster(monkeypatch):
    return Cluster(monkeypatch)


def state_of(interrupt):
    return outcome_of(interrupt).state


def test_by_default_the_level_rises(cluster):
    cluster.renew()
    assert (cluster.level, cluster.values) == (LEVEL, {})


@pytest.mark.parametrize("error", [KeyboardInterrupt, SystemExit])
def test_an_interrupt_keeps_the_level_until_a_renewal_completes(cluster, error):
    interrupt = cluster.interrupt(error=error)
    assert f"Feature level {OLD} is kept until a renewal completes" in interrupt.__notes__[-1]
    cluster.replace()
    assert cluster.level == OLD

    assert state_of(cluster.interrupt("renew_hosts")) is LevelState.KEPT_TEMPORARILY
    cluster.interrupt("renew_hosts", TimedOut)
    assert cluster.level == OLD
    cluster.renew()
    assert (cluster.level, cluster.values[KEY]) == (LEVEL, NONE)


def test_citizens_that_have_already_joined_are_told(cluster):
    cluster.replace("ab")
    last = Citizen()  # it has started, but Ray does not list it yet
    cluster.interrupt()
    cluster.citizens["c"] = last
    cluster.set_size()
    assert cluster.level == OLD


@pytest.mark.parametrize(
    "renewals",
    [
        ["keep", "interrupted"],
        ["interrupted", "keep"],
        ["interrupted keep"],
        ["interrupted", "interrupted keep"],
    ],
    ids=", ".join,
)
def test_a_renewal_never_raises_a_level_that_was_kept_on_request(cluster, renewals):
    for kind in renewals:
        if "interrupted" in kind:
            interrupt = cluster.interrupt(keep_level="keep" in kind)
        else:
            cluster.renew(keep_level=True)
    if "interrupted" in renewals[-1]:
        assert "kept until island.raise_level()" in interrupt.__notes__[-1]
    cluster.renew()
    assert (cluster.level, cluster.values[KEY]) == (OLD, PERMANENT)


def test_an_interrupt_with_nothing_to_raise_keeps_nothing(cluster):
    cluster.replace()
    interrupt = cluster.interrupt()
    assert (outcome_of(interrupt), cluster.values) == (None, {})
    assert not hasattr(interrupt, "__notes__")


def test_the_nodes_can_have_a_later_release_than_the_program(cluster):
    cluster.replace()
    cluster.citizens["a"] = Citizen(highest=LEVEL + 1)
    assert outcome_of(cluster.interrupt()) == (LevelState.KEPT_TEMPORARILY, LEVEL)


@pytest.mark.parametrize(("to_renew", "stored"), [((), None), (("c",), TEMPORARY)])
def test_an_early_interrupt_keeps_the_level_only_during_another_renewal(cluster, to_renew, stored):
    cluster.to_renew = to_renew
    interrupt = cluster.interrupt("check_relays")
    assert cluster.values.get(KEY) == stored
    assert (outcome_of(interrupt) is None) == (stored is None)


def test_keep_level_makes_a_kept_level_permanent_even_if_interrupted_early(cluster):
    cluster.interrupt()
    cluster.replace()
    interrupt = cluster.interrupt("check_relays", keep_level=True)
    cluster.renew()
    assert cluster.level == OLD
    assert state_of(interrupt) is LevelState.KEPT_PERMANENTLY


def test_a_late_interrupt_reports_the_new_level(cluster):
    interrupt = cluster.interrupt("restart_relays")
    assert f"has already risen to {LEVEL}" in interrupt.__notes__[-1]
    assert cluster.values == {}


def test_an_entry_that_raises_the_level_can_be_in_flight(cluster):
    cluster.is_raise_in_flight = True
    assert outcome_of(cluster.interrupt()) == (LevelState.RISEN, LEVEL)
    assert cluster.values[KEY] == NONE


def test_a_timeout_lets_the_island_finish_the_upgrade(cluster):
    cluster.interrupt(error=TimedOut)
    cluster.replace()
    assert cluster.level == LEVEL


@pytest.mark.parametrize(
    ("errors", "state"),
    [
        ([NoAnswer(), None, None], LevelState.KEPT_TEMPORARILY),
        ([NoAnswer(), NoAnswer(), None], LevelState.UNCONFIRMED),
    ],
)
def test_a_majority_must_confirm(cluster, monkeypatch, errors, state):
    if state is LevelState.UNCONFIRMED:
        monkeypatch.setattr(level_keeping, "INTERRUPT_TIMEOUT_S", 0.2)
    for citizen, error in zip(cluster.citizens.values(), errors, strict=True):
        citizen.error = error
    assert state_of(cluster.interrupt()) is state


def test_a_silent_head_does_not_block_the_interrupt(cluster, monkeypatch):
    is_back = threading.Event()

    def lose_head():
        monkeypatch.setattr(
            "ray.experimental.internal_kv._internal_kv_get", lambda _: is_back.wait() and None
        )
        raise KeyboardInterrupt

    monkeypatch.setattr(level_keeping, "INTERRUPT_TIMEOUT_S", 0.2)
    cluster.stages["replace_citizens"] = lose_head
    with pytest.raises(KeyboardInterrupt) as raised:
        cluster.renew()
    assert "did not confirm" in raised.value.__notes__[-1]
    attempts = [each for each in threading.enumerate() if each.name == "paxos_ray-keep-level"]
    is_back.set()
    for attempt in attempts:
        attempt.join(SOON_S)
    assert cluster.values == {}, "a late write could overwrite a later renewal's level"


def test_a_second_interrupt_does_not_end_the_attempt(cluster):
    is_delivered = threading.Event()

    def on_signal(*_):
        is_delivered.set()
        raise KeyboardInterrupt

    def press_again(*_):
        while not is_delivered.wait(0.05):
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

    cluster.set_size = press_again
    before = signal.signal(signal.SIGINT, on_signal)
    try:
        assert state_of(cluster.interrupt()) is LevelState.KEPT_TEMPORARILY
    finally:
        signal.signal(signal.SIGINT, before)
    assert is_delivered.is_set()


@pytest.mark.parametrize(
    ("level", "kept", "seen"),
    [(OLD + 1, OLD, 0), (OLD, OLD, OLD), (OLDEST_SERVED, OLDEST_SERVED - 1, OLDEST_SERVED)],
)
def test_new_citizens_find_no_kept_level_below_the_islands(cluster, level, kept, seen):
    """They would offer it until they have the state."""
    cluster.level, cluster.values[KEY] = level, b"%d" % kept
    cluster.interrupt(error=TimedOut)
    assert cluster.values[KEY] == b"%d" % seen


@pytest.fixture
def command(cluster, monkeypatch):
    """Runs a renewal as `paxos-ray renew` does, until its citizens raise the given error."""
    viewer = Mock(**{"return_value.left_to_renew.return_value": ("a",)})
    monkeypatch.setattr("paxos_ray.island.viewer.Viewer", viewer)

    def run(error):
        cluster.stages["replace_citizens"] = Mock(side_effect=error)
        with advice.if_renewal_unfinished(SimpleNamespace(name="shop"), "here:1", False):
            cluster.renew()

    return run


@pytest.mark.parametrize("is_upgrade", [True, False])
def test_the_command_mentions_a_rollback_only_in_an_upgrade(cluster, command, capsys, is_upgrade):
    if not is_upgrade:
        cluster.replace()
    with pytest.raises(KeyboardInterrupt):
        command(KeyboardInterrupt)
    said = capsys.readouterr().err
    assert "`paxos-ray renew shop --stop --address here:1` stops it" in said
    assert ("`paxos-ray renew shop --keep-level --address here:1`" in said) == is_upgrade
    assert ("roll" in said) == is_upgrade


def test_the_command_says_how_to_keep_the_level_after_a_timeout(command):
    with pytest.raises(CommandError, match=r"renew shop --keep-level --address here:1` keeps it"):
        command(TimedOut("too slow"))
