import pytest

from tests.modes.batches import batches_of, run_batch
from tests.modes.faults import fault_of, required_cells
from tests.modes.places import Sites
from tests.modes.scene import KnownSymptom
from tests.modes.table import late_table, table, whole_table
from tests.remote_clients.conftest import without_leftover_test_islands  # noqa: F401


def pytest_addoption(parser):
    parser.addoption(
        "--every-cell", action="store_true", help="run the whole table of modes, not only its pairs"
    )


def pytest_generate_tests(metafunc):
    """Give a test that is marked `ray` the cells that need Ray, and any other test the rest."""
    if "cell" in metafunc.fixturenames:
        is_whole = metafunc.config.getoption("--every-cell", False)
        cells = [*(whole_table() if is_whole else table() + late_table()), *required_cells()]
        has_ray = metafunc.definition.get_closest_marker("ray") is not None
        batches = batches_of(
            cell for cell in dict.fromkeys(cells) if cell.place.needs_ray == has_ray
        )
        metafunc.parametrize("cell", [_parameter(cell) for batch in batches for cell in batch])


def _parameter(cell):
    fault = fault_of(cell)
    marks = [pytest.mark.xfail(reason=fault, raises=KnownSymptom, strict=True)] if fault else []
    return pytest.param(cell, id=str(cell), marks=marks)


@pytest.fixture(scope="module")
def sites(request):
    sites = Sites(request)
    with sites.cleanup:
        yield sites


@pytest.fixture(scope="module")
def run_cell(request, sites):
    """Raises a cell's error. The first call for a batch runs all of its selected cells."""
    items = [item for item in request.session.items if item.path == request.path]
    batches = batches_of(item.callspec.params["cell"] for item in items)
    errors = {}

    def run_cell(cell):
        if cell not in errors:
            batch = next(batch for batch in batches if cell in batch)
            errors.update(dict.fromkeys(batch, AssertionError(f"the batch of {cell} has failed")))
            errors.update(run_batch(batch, sites))
        if errors[cell] is not None:
            raise errors[cell]

    return run_cell
