"""An island that is restored with `hold=True` has no effects until it is released."""

import warnings
from pathlib import Path

import pytest

import paxos_ray
from paxos_ray import IslandHeld, TimersPending, restore, testing
from paxos_ray.transport.ray_calls import actors_of, names
from paxos_ray.wire.settings import HOST
from tests.support.crash import crash
from tests.support.soon import SOON_S, await_status, is_whole, until

pytestmark = pytest.mark.filterwarnings(
    "ignore::paxos_ray.SharedDisk", "ignore::paxos_ray.FewCitizens"
)


def reminder_class() -> type:
    class Reminder:
        def start(self, path):
            self.path = path
            paxos_ray.context().every(50, self.remind)

        def remind(self):
            with open(self.path, "a") as file:
                file.write(paxos_ray.context().island.name + "\n")

    return Reminder


def bell_class() -> type:
    @paxos_ray.replicated
    class Bell:
        def __init__(self):
            self.rings = 0
            paxos_ray.context().every(1, "ring")

        def ring(self):
            self.rings += 1

        @paxos_ray.query
        def rung(self):
            return self.rings

    return Bell


def test_calls_and_deployments_fail_immediately_but_messages_wait(tmp_path: Path) -> None:
    with testing.island() as island:
        island.actors("reminders", reminder_class())["ann"].start(str(tmp_path / "mail"))
        with island._server._lock:
            island._server._replica.hold()
        other = island.another_client()
        reminders = other.actors("reminders")
        call, message = reminders["ann"].remind.remote(), reminders["bob"].start.send.remote("")
        with pytest.raises(IslandHeld, match="release"):
            call.result(SOON_S)
        message.result(SOON_S)
        for refused in (
            lambda: reminders.delete("ann"),
            lambda: reminders.scale(3),
            lambda: other.actors("reminders", reminder_class()),
            lambda: other.actors("others", reminder_class()),
        ):
            with pytest.raises(IslandHeld):
                refused()
        assert (list(reminders), reminders.waiting()) == (["ann"], 1)
        assert reminders.inspect("ann").attributes == {"path": str(tmp_path / "mail")}


def test_only_a_restored_island_can_be_held() -> None:
    with pytest.raises(paxos_ray.InvalidArgument, match="hold needs from_backup"):
        paxos_ray.launch("past", hold=True)


@pytest.mark.slow
def test_the_hold_lasts_until_the_release(name: str, tmp_path: Path) -> None:
    mail, archive, past_name = tmp_path / "mail", tmp_path / "archive", f"{name}-past"
    island = paxos_ray.launch(name, 1, archive=archive)
    island.actors("reminders", reminder_class(), hosts=1)["ann"].start(str(mail))
    island.deploy("bell", bell_class())
    until(mail.exists)
    assert not island.release() and not island.status().held
    island.shutdown()

    with warnings.catch_warnings():
        warnings.simplefilter("error", TimersPending)
        with pytest.raises(TimersPending, match=r"for 'bell', 'reminders'.*hold=True"):
            restore(past_name, archive, 1)
    assert not names(past_name)

    past = restore(past_name, archive, hold=True, storage=tmp_path / "files")
    rings = past.get("bell").rung()

    def is_held(island: paxos_ray.Island) -> bool:
        status = await_status(island, is_whole)
        (alarm,) = status.alarms
        assert f"`paxos-ray release {island.name}`" in alarm
        assert status.health_reason.startswith("The island is held")
        island.counter("visits").increment(timeout_s=SOON_S)  # which lets timers fire
        assert island.get("bell").rung() == rings
        assert not actors_of(island.name, HOST) and not status.actors[0].hosts
        with pytest.raises(IslandHeld):
            island.actors("reminders")["ann"].remind()
        return status.held and set(mail.read_text().splitlines()) == {name}

    assert is_held(past)
    crash(past_name)
    past = paxos_ray.launch(past_name, storage=tmp_path / "files")
    assert is_held(past)
    past.renew()  # new citizens, and another leader and coordinator
    assert is_held(past)
    past.backup(tmp_path / "backup")
    past.shutdown()

    past = restore(past_name, tmp_path / "backup", 1)
    assert is_held(past)
    assert past.release() and not past.status().held
    until(lambda: past_name in mail.read_text().splitlines())
    assert past.get("bell").rung() > rings
    past.actors("reminders")["ann"].remind()
