"""What the clients of an embedded island leave in its folder and in pickles."""

import pickle
import pickletools
import shutil
from pathlib import Path

import pytest

import paxos_ray
from paxos_ray.core.position import Position
from paxos_ray.embedding.remote_sessions import CLIENTS, FORMAT, read_clients, write_clients

HERE = Path(__file__).parent


def test_the_next_owner_reads_their_sessions(tmp_path):
    shutil.copy(HERE / "clients-1/clients", tmp_path / ".owner.clients")
    record = read_clients(tmp_path)
    assert record == ({Position(3, 17), Position(4, 2)}, ("00112233445566ff",))
    (tmp_path / CLIENTS).unlink()
    write_clients(tmp_path, record)
    assert (tmp_path / CLIENTS).read_bytes() == (HERE / f"clients-{FORMAT}/clients").read_bytes()


def test_a_pickled_handle_loads(paxos_island):
    island = pickle.loads((HERE / "clients-1/island.pickle").read_bytes())
    assert island.counter("sold").increment() == 1


@pytest.mark.parametrize(
    ("address", "cls"),
    [("/srv/islands", "ClientIsland"), ("paxos-ray://127.0.0.1", "GatewayIsland")],
)
def test_pickles_and_digests_of_a_client_keep_their_released_names(address, cls):
    island = paxos_ray.attach("shop", address=address)
    names = [argument for _, argument, _ in pickletools.genops(pickle.dumps(island, 2))]
    assert f"paxos_ray.embedding.clients.island {cls}" in names
    assert "paxos_ray.embedding.clients.folder_client folder_client" in names
    assert type(island.lock("a").client).__name__ == "FolderClient"
