"""The folders of earlier versions leave `sys.path`."""

import sys
from pathlib import Path

from paxos_ray.durable.source.folders import forget_earlier_versions
from paxos_ray.durable.source.startup.sitecustomize import FOLDER_VARIABLE


def test_all_other_entries_stay(monkeypatch):
    kept = ["", "/paxos-ray-source-own", "/paxos-ray-source-own/shop/..", "/my-paxos-ray-source-1"]
    earlier = ["/paxos-ray-source-1", "/paxos-ray-source-1/shop/..", Path("/paxos-ray-source-2")]
    monkeypatch.setenv(FOLDER_VARIABLE, "/paxos-ray-source-own")
    monkeypatch.setattr(sys, "path", [*earlier, *kept])
    forget_earlier_versions()
    assert sys.path == kept
