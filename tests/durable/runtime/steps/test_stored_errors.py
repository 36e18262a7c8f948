"""What the island stores of a step's error, as `docs/security.md` describes it."""

import traceback

import pytest

from tests.durable.runs import ignores_unheard_errors, reaches
from tests.shown import ROOT
from tests.support.soon import SOON_S

pytestmark = ignores_unheard_errors

TOKEN = "s3cr3t"
REMEDY = 'raise RuntimeError(f"the request failed: {type(error).__name__}") from None'

# Like the errors of httpx, this one keeps its request, and can have the token in its text.
STEP = """
    def fetch():
        import os
        token = os.environ["TEST_TOKEN"]
        try:
            error = Declined(f"401 for https://shop.invalid/?key={{token}}")
            error.request = {{"Authorization": f"Bearer {{token}}"}}
            raise error from ValueError(token)
        except Declined as error:
            {handler}
    await step.options(attempts=2, pause_s=0)(fetch)
"""


@pytest.mark.parametrize(
    ("handler", "in_attributes", "is_stored"),
    [
        ("raise", True, True),
        (REMEDY.replace("from None", "from error"), False, True),
        (REMEDY.replace(" from None", ""), False, True),
        (REMEDY, False, False),
    ],
    ids=["unchanged", "as the cause", "as the context", "remedy"],
)
def test_only_an_error_without_a_cause_keeps_a_token_out_of_the_island(
    island, start, monkeypatch, handler, in_attributes, is_stored
):
    written = []
    write = island._server.write

    def recorded_write(body):
        written.append(body)
        return write(body)

    monkeypatch.setenv("TEST_TOKEN", TOKEN)
    monkeypatch.setattr(island._server, "write", recorded_write)
    run = start(STEP.format(handler=handler))
    reaches(run, "failed")
    with pytest.raises(Exception, match=r"401|the request failed") as raised:
        run.result(SOON_S)
    error = raised.value
    assert (TOKEN in str(vars(error))) == in_attributes
    assert (TOKEN in "".join(traceback.format_exception(error))) == is_stored
    assert any(TOKEN.encode() in body for body in written) == is_stored


def test_the_manual_shows_that_remedy():
    assert REMEDY in (ROOT / "docs" / "security.md").read_text()
