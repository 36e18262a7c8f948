"""The names of a citizen's records."""

from paxos_ray.citizen.recorder import RecordingLock


def test_a_stored_citizen_starts_after_its_first_record_was_deleted(tmp_path):
    def start():
        lock = RecordingLock()
        lock.create_legislator(str(tmp_path), "a", "cookie", stored=True)
        lock._file.close()

    start()
    start()
    (tmp_path / "a.cookie.jsonl").unlink()
    start()
    assert {path.name for path in tmp_path.iterdir()} == {"a.cookie.2.jsonl", "a.cookie.3.jsonl"}
