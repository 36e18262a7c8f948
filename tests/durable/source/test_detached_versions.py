"""A pinned run's detached step does not depend on the names in the current code."""

import pytest

from tests.durable.source.pinned import orders, result_after_release

pytestmark = pytest.mark.usefixtures("without_trial")


def test_a_pinned_run_detaches_a_function_that_the_current_code_removed(island, project):
    files = orders(top="def retired():\n    return 100", step="retired")
    first = {
        name: source.replace("paxos_ray.step(", "paxos_ray.step.options(detached=True)(")
        for name, source in files.items()
    }
    assert result_after_release(island, project, first, orders()) == 100
