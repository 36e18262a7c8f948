"""Every declared method and every wait works in each place and style."""

from contextlib import ExitStack, contextmanager
from itertools import product

import pytest

from paxos_ray.machines.standard.roles import Action
from tests.modes import commands, scripts
from tests.modes.declarations import handle_classes, kind_of, open_handle
from tests.modes.places import PLACES, STEP
from tests.modes.scene import Scene
from tests.modes.styles import STYLES
from tests.modes.uses import all_usages

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk")]

MODES = [
    pytest.param(
        (place, style), id=f"{place.name}-{style}", marks=[pytest.mark.ray] * place.needs_ray
    )
    for place, style in product(PLACES, STYLES)
]


@pytest.fixture(scope="module", params=MODES)
def mode(request, sites):
    """A context manager that yields a place, its site and a caller.

    The tests share the caller until one fails, which may leave it in the middle of a command.
    """
    place, style = request.param
    opened = []

    @contextmanager
    def mode():
        opened[:] = opened or place.open(sites, style, cleanup)
        try:
            yield place, *opened
        except BaseException:
            opened.clear()
            cleanup.close()
            raise

    with ExitStack() as cleanup:
        yield mode


@pytest.mark.parametrize("handle_class", handle_classes(), ids=kind_of)
def test_each_method_acts_as_on_a_test_island(mode, handle_class):
    with mode() as (_, _, caller):
        for script in scripts.scripts_of(handle_class):
            script.check(*caller.run(commands.play, handle_class, script.new_name(), script.calls))


@pytest.mark.parametrize("usage", [each for each in all_usages() if each.traits.can_wait], ids=str)
def test_a_wait_ends_when_it_can(mode, usage):
    with mode() as (place, site, caller):
        target = Scene(usage, place, site, caller).new_target()
        target.start_waiting()
        target.allow()
        target.accept(target.outcome())
        target.leave()


@pytest.mark.ray
@pytest.mark.parametrize("style", STYLES)
def test_a_step_that_runs_again_repeats_no_write(sites, style):
    writes = [
        (script, script.new_name())
        for handle_class in handle_classes()
        for script in scripts.scripts_of(handle_class)
        if script.method.action is Action.WRITE and not script.leaves_holding
    ]
    with ExitStack() as cleanup:
        site, caller = STEP.open(sites, style, cleanup)

        def observe(script, name, calls):
            return scripts.play_blocking(
                open_handle(site.observer, script.handle_class, name), calls
            )

        def write_all():
            return [
                caller.run(commands.play, script.handle_class, name, script.trials[:1])[0]
                for script, name in writes
            ]

        for script, name in writes:
            observe(script, name, script.setup)
        first_results = write_all()
        caller.kill()
        assert write_all() == first_results
        for script, name in writes:
            queries = scripts.queries_of(script.handle_class)
            once = scripts.reference(
                script.handle_class, script.setup + script.trials[:1] + queries
            )
            assert observe(script, name, queries) == once[-len(queries) :], script.method
