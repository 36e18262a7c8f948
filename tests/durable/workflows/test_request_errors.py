"""The errors of `Run.ask` explain why there is no reply."""

import pytest

import paxos_ray


class Desk:
    @paxos_ray.workflow
    async def serve(self):
        while True:
            request = await paxos_ray.context().request("book")
            if request.value:
                raise ValueError(request.value)


@pytest.fixture
def run(island):
    return island.actors("desks", Desk)["a"].serve.start()


def test_a_failed_run_reports_the_first_line_of_its_error(run):
    with pytest.raises(paxos_ray.WrongRunState, match=r"replied \(ValueError: closed\)\. If"):
        run.ask("book", "closed\nuntil Monday")
    with pytest.raises(ValueError, match="closed"):
        run.result()
