"""The env files of groups whose hosts share one process."""

import os

import pytest

import paxos_ray
from paxos_ray import testing
from tests.support.soon import SOON_S, until

LIVE, TRIAL = "sk_live_7731", "sk_trial_2209"


def charge():
    return os.environ.get("TILL_KEY", "sk_sandbox").split("_")[1]


class Till:
    def key(self):
        return charge()

    @paxos_ray.workflow
    async def sell(self):
        await paxos_ray.context().receive("go")
        return await paxos_ray.step(charge)


@pytest.fixture
def env_file(tmp_path, caplog):
    """Writes an env file. Afterward, checks that no value was logged or stored."""

    def env_file(value):
        (tmp_path / "env").write_text(f"TILL_KEY={value}\nTILL_REGION=north\n")
        return tmp_path / "env"

    yield env_file
    written = [record.getMessage().encode() for record in caplog.get_records("call")]
    written += [path.read_bytes() for path in tmp_path.glob("state/**/*") if path.is_file()]
    assert not any(value.encode() in content for value in (LIVE, TRIAL) for content in written)


@pytest.fixture
def island(env_file, embed):
    """A restarted island with an open run of a group that had an env file."""
    first = embed()
    first.actors("tills", Till, env_file=env_file(LIVE))["a"].sell.options(run_id="1").start()
    first.shutdown()
    return embed()


def signal_blocked_run(island):
    run = island.actors("tills").run("a", "1")
    run.signal("go")
    until(lambda: island.status().alarms or run.status().has_ended)
    assert not run.status().has_ended, run.result()
    return run


def test_a_group_that_is_only_found_waits_for_its_variables(island, env_file, caplog):
    assert not island.status().alarms  # nothing needs the group yet
    run = signal_blocked_run(island)
    status = island.status()
    (alarm,) = status.alarms
    assert "'tills'" in alarm and "TILL_KEY, TILL_REGION" in alarm
    assert status.health == "degraded"
    assert not status.underway

    tills = island.actors("tills", Till, env_file=env_file(LIVE))
    assert run.result(SOON_S) == "live"
    assert not island.status().alarms
    assert tills.status().version == 1
    assert caplog.messages.count(alarm) == 1


def test_a_removed_group_waits_with_advice_to_retire_it(island):
    island._running.hosts.start_all()
    (alarm,) = until(lambda: island.status().alarms)
    assert "TILL_KEY" in alarm and "island.retire('tills')" in alarm


def test_the_program_can_set_the_variables_itself(island, monkeypatch):
    run = signal_blocked_run(island)
    monkeypatch.setenv("TILL_KEY", LIVE)
    monkeypatch.setenv("TILL_REGION", "north")
    assert run.result(SOON_S) == "live"
    assert not island.status().alarms


def test_another_groups_file_does_not_supply_the_variables(island, env_file):
    island.actors("trials", Till, env_file=env_file(TRIAL))
    signal_blocked_run(island)
    island.retire("tills")
    assert not island.status().alarms


def test_the_class_needs_its_variables_until_they_are_dropped(island, embed):
    with pytest.raises(paxos_ray.InvalidClass, match=r"TILL_KEY, TILL_REGION.*adopt_environment"):
        island.actors("tills", Till)
    island.actors("tills", Till, env_file=[], adopt_environment=True)
    island.shutdown()
    assert embed().actors("tills")["b"].key() == "sandbox"


def test_a_line_can_be_removed_from_the_file(island, tmp_path, caplog):
    (tmp_path / "short.env").write_text(f"TILL_KEY={LIVE}")
    assert island.actors("tills", Till, env_file=tmp_path / "short.env")["b"].key() == "live"
    assert "now run without TILL_REGION" in caplog.text


def test_a_released_backup_waits_for_the_variables(island, embed, tmp_path):
    island.backup(tmp_path / "backup")
    signal_blocked_run(embed("copy", from_backup=tmp_path / "backup", hold=False))


def test_a_file_can_be_added_to_unchanged_code(env_file, embed):
    embed().actors("tills", Till)["a"].sell.options(run_id="1").start()
    embed().actors("tills", Till, env_file=env_file(LIVE))
    assert embed().actors("tills", Till)["b"].key() == "live"
    embed().shutdown()
    signal_blocked_run(embed())


@pytest.mark.parametrize("other_island", ["shop", "lab"])
def test_a_different_value_is_rejected(env_file, embed, other_island):
    trials = embed().actors("trials", Till, env_file=env_file(TRIAL))
    island = embed(other_island)
    with pytest.raises(paxos_ray.InvalidArgument, match=r"'tills'.*TILL_KEY.*'trials'") as raised:
        island.actors("tills", Till, env_file=env_file(LIVE))
    assert not any(word in str(raised.value) for word in ("TILL_REGION", LIVE, TRIAL))
    assert "tills" not in island.objects()
    assert trials["a"].key() == "trial"
    assert island.actors("tills", Till, env_file=env_file(TRIAL))["a"].key() == "trial"


@pytest.fixture
def exported(monkeypatch):
    monkeypatch.setenv("TILL_KEY", LIVE)
    monkeypatch.setenv("TILL_REGION", "north")


@pytest.mark.parametrize("cls", [Till, None])
def test_a_file_cannot_replace_an_exported_value_in_use(exported, island, env_file, cls):
    till = island.actors("tills", cls)["b"]
    assert till.key() == "live"
    with pytest.raises(paxos_ray.InvalidArgument, match=r"'trials'.*TILL_KEY.*'tills'"):
        island.actors("trials", Till, env_file=env_file(TRIAL))
    assert till.key() == "live"


def test_a_group_does_not_start_while_its_exported_value_is_replaced(exported, island, env_file):
    island.actors("trials", Till, env_file=env_file(TRIAL))
    with pytest.raises(paxos_ray.InvalidClass, match="another group's env file sets TILL_KEY"):
        island.actors("tills", Till)
    signal_blocked_run(island)


def test_a_removed_line_is_not_supplied_by_another_group(island, env_file, tmp_path):
    island.actors("trials", Till, env_file=env_file(TRIAL))
    (tmp_path / "short.env").write_text("TILL_REGION=north")
    with pytest.raises(paxos_ray.InvalidClass, match="another group's env file sets TILL_KEY"):
        island.actors("tills", Till, env_file=tmp_path / "short.env")


def test_equal_rotated_and_retired_values_are_no_conflict(env_file, embed, caplog):
    island = embed()
    island.actors("old", Till, env_file=env_file(LIVE))
    island.retire("old")
    island.actors("tills", Till, env_file=env_file(TRIAL))
    island.actors("tills", Till, env_file=env_file(LIVE))
    island.actors("kiosks", Till, env_file=env_file(LIVE))
    assert not island.status().alarms
    assert "TILL_KEY" not in caplog.text


def test_a_test_island_rejects_a_different_value(env_file):
    with testing.island() as island:
        island.actors("trials", Till, env_file=env_file(TRIAL))
        island.actors("trials", Till)  # the variables persist
        with pytest.raises(paxos_ray.InvalidArgument, match="TILL_KEY"):
            island.actors("tills", Till, env_file=env_file(LIVE))
    with testing.island() as island:
        assert island.actors("tills", Till, env_file=env_file(LIVE))["a"].key() == "live"


@pytest.mark.parametrize("order", [1, -1])
def test_islands_can_shut_down_in_any_order(env_file, embed, order):
    islands = [embed("shop"), embed("lab")]
    for island in islands:
        island.actors("tills", Till, env_file=env_file(LIVE))
    first, last = islands[::order]
    first.shutdown()
    assert os.environ.get("TILL_KEY") == LIVE
    last.shutdown()
    assert os.environ.get("TILL_KEY") is None
