"""Files with and without checksums of their pages."""

from contextlib import contextmanager
from pathlib import Path

import pytest

from paxos_ray.storage import file, state_file
from paxos_ray.storage.expected_pages import SUMS


@contextmanager
def without_page_sums():
    """New files get the formats of release 0.13."""
    with pytest.MonkeyPatch.context() as patch:
        for module, version in ((file, 3), (state_file, 1)):
            patch.setattr(module, "FORMAT", version)
            patch.setattr(module, "reserve_sums", lambda _: None)
            patch.setattr(module, "verifies_sums", lambda _: True)
        yield


def databases_in(folder):
    """The own file and the state file of the only citizen in a folder."""
    (path,) = folder.glob("*.citizen")
    return path, path.with_suffix(".citizen-state")


def drop_expected_pages(state_file):
    """Leave a closed state file as release 0.18 does, so that reads accept edited rows."""
    Path(f"{state_file}{SUMS}").unlink(missing_ok=True)


def has_page_sums(path):
    return path.read_bytes()[20] == 8


def flip(path, offset, mask=1):
    with path.open("r+b") as opened:
        opened.seek(offset)
        (byte,) = opened.read(1)
        opened.seek(offset)
        opened.write(bytes([byte ^ mask]))
