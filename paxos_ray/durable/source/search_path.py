"""Keeps the directories of earlier versions out of `sys.path`."""

import os
import sys
from contextlib import suppress

from paxos_ray.durable.source.folders import FOLDER_PREFIX
from paxos_ray.durable.source.startup.sitecustomize import FOLDER_VARIABLE


def forget_earlier_versions() -> None:
    """Remove the directories of earlier versions from `sys.path`.

    Many applications add their own root to the path, where an earlier version's files would be
    mistaken for this program's. That version does not need the entry, since its imports are
    redirected to its own packages anyway.
    """
    own = os.getenv(FOLDER_VARIABLE)
    for entry in list(sys.path):
        folder = os.path.normpath(str(entry))
        if os.path.basename(folder).startswith(FOLDER_PREFIX) and folder != own:
            with suppress(ValueError):  # another thread removed it
                sys.path.remove(entry)
