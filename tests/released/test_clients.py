"""What the clients of an embedded island leave in its folder and in pickles."""

import pickle
import shutil
from pathlib import Path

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
