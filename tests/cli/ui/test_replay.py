"""The JSON endpoints of the page that shows recorded runs."""

from pathlib import Path
from urllib.error import HTTPError

import pytest

from paxos_ray.cli.exit_codes import CommandError
from paxos_ray.cli.ui.replay import replay_endpoints
from paxos_ray.cli.ui.server import PageServer
from tests.cli.ui.browsing import ask
from tests.recording.stories import record

RELEASED = sorted((Path(__file__).parents[2] / "released").glob("*/records/*"))


def test_each_place_has_its_runs_with_their_incidents(tmp_path: Path) -> None:
    calm = record(tmp_path / "1", "found a")
    failed = record(tmp_path / "2", "citizens a b c; crash a; run 2000")
    with PageServer("replay.html", replay_endpoints([tmp_path, calm])).in_background() as page:
        assert ask(page, "about") == {"places": [[str(calm), str(failed)], [str(calm)]]}
        kinds = [incident["kind"] for incident in ask(page, "run", place=0, run=1)["incidents"]]
        assert kinds.count("election") == 1
        assert ask(page, "line", place=0, run=1, track=1, line=2)["call"] == "join"
        assert ask(page, "check", place=1, run=0) == [{"file": "a.jsonl", "line": None}]
        for query in ({}, {"place": 1, "run": 1}, {"place": "first", "run": 0}):
            with pytest.raises(HTTPError, match="400") as rejected:
                ask(page, "run", **query)
            rejected.value.close()


def test_a_location_without_valid_records_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(CommandError, match="there is no record"):
        replay_endpoints([tmp_path])
    (tmp_path / "a.jsonl").symlink_to("nowhere")
    with pytest.raises(CommandError, match="No such file"):
        replay_endpoints([tmp_path])
    (tmp_path / "nowhere").write_text("{}\n")
    with pytest.raises(CommandError, match="is not a paxos_ray record"):
        replay_endpoints([tmp_path])


@pytest.mark.parametrize("place", RELEASED, ids=lambda path: f"{path.parts[-3]}-{path.name}")
def test_records_of_earlier_releases_open(place: Path) -> None:
    run = replay_endpoints([place])["run"](place="0", run="0")
    assert run["messages"] and 0 < run["duration"] < 20_000
    first_commits = sorted(track["states"][0] for track in run["tracks"])
    assert [state[4] for state in first_commits] == sorted(state[4] for state in first_commits)
