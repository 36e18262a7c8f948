"""Where a caller is, and what the manual says differs between these places."""

from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from functools import cached_property

from tests.modes import program
from tests.modes.callers import ProgramCaller, StepCaller, TaskCaller, ThreadCaller
from tests.modes.islands import FolderSite, LocalSite, RaySite


class Sites:
    """Starts each shared island when it is first needed."""

    def __init__(self, request):
        self._request = request
        self.cleanup = ExitStack()

    def new_folder(self):
        return self._request.getfixturevalue("tmp_path_factory").mktemp("modes")

    @cached_property
    def on_ray(self):
        return _closing(self.cleanup, RaySite(self.new_folder(), self._cluster))

    @cached_property
    def in_folder(self):
        return _closing(self.cleanup, FolderSite(self.new_folder()))

    @property
    def _cluster(self):
        return self._request.getfixturevalue("cluster")


def _closing(cleanup, resource):
    cleanup.callback(resource.close)
    return resource


@dataclass(frozen=True)
class Place:
    """A kind of caller.

    Attributes:
        open: Takes the `Sites`, a style and an `ExitStack`, and returns a site and a new caller.
        is_program: Whether the caller's threads and tasks end when it exits.
        serves_children: Whether its handles work in a forked child.
        outlives_kill: Whether its session lasts until `session_ms` has passed, if it is killed.
    """

    name: str
    open: Callable
    needs_ray: bool = False
    is_program: bool = False
    serves_children: bool = False
    outlives_kill: bool = False


def _driver(sites, style, cleanup):
    site = sites.on_ray
    caller = ProgramCaller(style, site.drivers, program.DRIVER, site.name, site.cluster)
    return site, _closing(cleanup, caller)


def _task(sites, style, cleanup):
    return sites.on_ray, _closing(cleanup, TaskCaller(style, sites.on_ray.name))


def _step(sites, style, cleanup):
    return sites.on_ray, _closing(cleanup, StepCaller(style, sites.on_ray.observer))


def _embedding_program(sites, style, cleanup):
    site = _closing(cleanup, FolderSite(sites.new_folder(), style))
    return site, site.worker


def _folder_client(sites, style, cleanup):
    site = sites.in_folder
    caller = ProgramCaller(style, site.programs, program.CLIENT, site.name, site.storage)
    return site, _closing(cleanup, caller)


def _gateway_client(sites, style, cleanup):
    site = sites.on_ray
    caller = ProgramCaller(style, site.clients, program.CLIENT, site.name, site.url)
    return site, _closing(cleanup, caller)


def _gateway_task(sites, style, cleanup):
    site = sites.on_ray
    return site, _closing(cleanup, TaskCaller(style, site.name, site.url))


def _test_island(sites, style, cleanup):
    site = _closing(cleanup, LocalSite())
    return site, _closing(cleanup, ThreadCaller(style, site.observer))


DRIVER = Place("driver", _driver, needs_ray=True, is_program=True, outlives_kill=True)
TASK = Place("task", _task, needs_ray=True)
STEP = Place("step", _step, needs_ray=True)
EMBEDDING_PROGRAM = Place("embedding_program", _embedding_program, is_program=True)
FOLDER_CLIENT = Place("folder_client", _folder_client, is_program=True, serves_children=True)
GATEWAY_CLIENT = Place(
    "gateway_client",
    _gateway_client,
    needs_ray=True,
    is_program=True,
    serves_children=True,
    outlives_kill=True,
)
GATEWAY_TASK = Place(
    "gateway_task", _gateway_task, needs_ray=True, serves_children=True, outlives_kill=True
)
TEST_ISLAND = Place("test_island", _test_island)

PLACES = (
    *(DRIVER, TASK, STEP, EMBEDDING_PROGRAM),
    *(FOLDER_CLIENT, GATEWAY_CLIENT, GATEWAY_TASK, TEST_ISLAND),
)
