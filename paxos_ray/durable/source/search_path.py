"""Keeps the folders of earlier versions out of `sys.path`."""

from __future__ import annotations

import os
import sys
from contextlib import suppress

from paxos_ray.durable.source.folders import FOLDER_PREFIX
from paxos_ray.durable.source.startup.sitecustomize import FOLDER_VARIABLE


def forget_earlier_versions() -> None:
    """Remove their folders from `sys.path`. Many applications add their own root to it, where the
    files of an earlier version would pass for those of this program. That version does not need the
    entry, since its imports lead to its own packages anyway."""
    own = os.getenv(FOLDER_VARIABLE)
    for entry in list(sys.path):
        folder = os.path.normpath(str(entry))
        if os.path.basename(folder).startswith(FOLDER_PREFIX) and folder != own:
            with suppress(ValueError):  # another thread has removed it
                sys.path.remove(entry)
