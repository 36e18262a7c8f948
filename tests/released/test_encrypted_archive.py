"""Releases before 0.16 never write to an encrypted archive, and their archives can be continued."""

from __future__ import annotations

import shutil
import subprocess
import sys

import pytest

import paxos_ray
from paxos_ray.storage.archives.layout import folders
from tests.released.framed import ARCHIVES
from tests.released.installed import unpacked
from tests.support.backup_files import description_of, new_key

pytestmark = pytest.mark.slow


def run_in_0_15(code: str, *arguments) -> subprocess.CompletedProcess[str]:
    prelude = "import sys, paxos_ray\nassert paxos_ray.__version__ == '0.15.0'\n"
    command = [sys.executable, "-c", prelude + code, *map(str, arguments)]
    return subprocess.run(command, cwd=unpacked("0.15.0"), capture_output=True, text=True)


OPEN_AS_CITIZEN = """
from paxos_ray.storage.archive_writer import ArchiveWriter
url, republic = sys.argv[1:]
ArchiveWriter(url, "encrypted", republic, None, None, folder=(2, republic)).open()
"""

FILL_ARCHIVE = """
import time
island = paxos_ray.embed("shop", storage=sys.argv[1], archive=sys.argv[2])
while island.status().archive.position is None:
    time.sleep(0.05)
island.counter("sold").increment(5)
island.shutdown()
"""

RESTORE = """
for number, source in enumerate(sys.argv[2:]):
    island = paxos_ray.embed(f"copy{number}", storage=sys.argv[1], from_backup=source)
    print(island.counter("sold").value())
"""


def test_an_older_citizen_rejects_an_encrypted_archive(tmp_path):
    archive = shutil.copytree(ARCHIVES / "encrypted", tmp_path / "archive")
    ran = run_in_0_15(OPEN_AS_CITIZEN, archive, folders(str(archive))[0].republic)
    assert "StorageError" in ran.stderr and "needs-paxos-ray-0.16" in ran.stderr


def test_a_rollback_to_an_earlier_folder_writes_no_plaintext(tmp_path):
    state, archive = tmp_path / "state", tmp_path / "archive"
    assert run_in_0_15("paxos_ray.embed('shop', storage=sys.argv[1])", state).returncode == 0
    earlier = shutil.copytree(state, tmp_path / "earlier")
    paxos_ray.embed("shop", storage=state, archive=archive, encrypt_to=new_key().public).shutdown()
    code = "paxos_ray.embed('shop', storage=sys.argv[1], archive=sys.argv[2])"
    assert "needs-paxos-ray-0.16" in run_in_0_15(code, earlier, archive).stderr
    result = paxos_ray.verify(archive)
    assert result.is_intact and result.ciphertext_only == result.files


def test_an_archive_from_below_level_20_continues_in_the_new_format(tmp_path):
    archive = tmp_path / "archive"
    ran = run_in_0_15(FILL_ARCHIVE, tmp_path, archive)
    assert ran.returncode == 0, ran.stderr

    island = paxos_ray.embed("shop", storage=tmp_path, archive=archive)
    island.counter("sold").increment(2)
    island.shutdown()
    assert {description_of(log)["format"] for log in archive.glob("*/*.log")} == {1, 3}
    copy = paxos_ray.embed("copy", storage=tmp_path, from_backup=archive)
    sold = copy.counter("sold").value()
    copy.shutdown()
    assert sold == 7
    assert "has format 3" in run_in_0_15(RESTORE, tmp_path / "later", archive).stderr
