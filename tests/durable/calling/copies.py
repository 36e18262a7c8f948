"""Modules that a test can patch while tasks of earlier tests still run in other threads."""

from importlib.util import find_spec, module_from_spec
from types import ModuleType


def private_copy(name: str) -> ModuleType:
    """Another instance of this module of `durable.calling`."""
    spec = find_spec(f"paxos_ray.durable.calling.{name}")
    module = module_from_spec(spec)
    spec.loader.exec_module(module)
    return module
