"""What the clients of an embedded island leave in its folder and in pickles."""

import pickle
import shutil
from pathlib import Path

from paxos_ray.core.position import Position
from paxos_ray.embedding.remote_sessions import CLIENTS, FORMAT, read_sessions, write_sessions

HERE = Path(__file__).parent


def test_the_next_owner_reads_their_sessions(tmp_path):
    shutil.copy(HERE / "clients-1/clients", tmp_path / ".owner.clients")
    sessions = read_sessions(tmp_path)
    assert sessions == {Position(3, 17), Position(4, 2)}
    (tmp_path / CLIENTS).unlink()
    write_sessions(tmp_path, sessions)
    assert (tmp_path / CLIENTS).read_bytes() == (HERE / f"clients-{FORMAT}/clients").read_bytes()


def test_a_pickled_handle_loads(paxos_island):
    island = pickle.loads((HERE / "clients-1/island.pickle").read_bytes())
    assert island.counter("sold").increment() == 1
