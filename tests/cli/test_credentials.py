"""Commands, the page and warnings show URLs without their credentials."""

import json
import socket
from dataclasses import replace
from typing import Any

import pytest

import paxos_ray
from paxos_ray import ArchiveStatus, Island, NameTaken, launch
from paxos_ray.cli.output.status_table import notes
from paxos_ray.island import ray_cluster

URL = "memory://ann:hunter2@host/shop"
SHOWN = "memory://ann:***@host/shop"


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")
def test_the_url_of_a_backup_or_archive(
    cluster: str, program: Any, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    island, where = launch(name, 1), ("--address", cluster)
    backup = island.backup(URL)
    assert backup.url == URL
    with pytest.raises(NameTaken) as raised:
        launch(name, 1, archive=URL, get_if_exists=True)
    status = replace(island.status(), archive=ArchiveStatus(URL))
    monkeypatch.setattr(Island, "status", lambda *_, **__: status)
    texts = [repr(backup), repr(status), str(raised.value), json.dumps([*notes(status)])]
    commands = [("backup", name, URL, *where), ("archive", URL), ("status", name, *where)]
    commands += [(*arguments, "--json") for arguments in commands] + [
        ("shutdown", name, "--yes", *where)
    ]
    for command in commands:
        ran = program(*command)
        texts.append(ran.out + ran.err)
    for text in texts:
        assert SHOWN in text and "hunter2" not in text


@pytest.mark.parametrize("address", ["ray://ann:hunter2@127.0.0.1:1", "ann:hunter2@127.0.0.1:1"])
def test_a_ray_address_with_a_password_is_rejected_without_being_shown(
    address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The password would go to the name server, as a part of the host name."""
    monkeypatch.setattr(socket, "create_connection", lambda *_, **__: pytest.fail("looked up"))
    monkeypatch.setattr(ray_cluster.ray, "is_initialized", lambda: False)
    with pytest.raises(paxos_ray.NoCluster, match="no user or password") as error:
        ray_cluster.stay_connected(address)
    assert "hunter2" not in str(error.value)


def test_the_token_in_a_ray_address_is_not_repeated() -> None:
    address = "cloud://cluster?token=hunter2"
    error = ray_cluster._no_cluster(address, ValueError(f"cannot use {address}"))
    assert "token=***" in str(error) and "hunter2" not in str(error)
