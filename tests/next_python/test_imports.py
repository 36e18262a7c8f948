"""The modules that need neither Ray nor an extra can be imported on the next Python."""

import os
import subprocess

from tests.shown import ROOT

PROGRAM = """
import importlib, pkgutil, paxos_ray

for found in pkgutil.walk_packages(paxos_ray.__path__, "paxos_ray.", onerror=lambda name: None):
    if not found.name.endswith("__main__"):
        try:
            importlib.import_module(found.name)
        except ModuleNotFoundError as error:
            print(error.name.partition(".")[0])
"""
OPTIONAL = {"fastapi", "fsspec", "paramiko", "pydantic_ai", "pytest", "ray", "starlette", "uvicorn"}


def test_every_module_is_imported_without_a_warning(next_python):
    ran = subprocess.run(
        [next_python, "-W", "error", "-c", PROGRAM],
        env=os.environ | {"PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
    )
    assert (ran.returncode, ran.stderr) == (0, "")
    assert set(ran.stdout.split()) <= OPTIONAL
