"""A chaos client reports its calls to the ledger, even if responses are lost."""

from collections.abc import Sequence
from typing import Any

from paxos_ray import TimedOut
from paxos_ray.chaos.checks import CallReport
from paxos_ray.chaos.client import Reporter
from paxos_ray.simulation import Operation

CALL = CallReport(1, Operation("home-0.0/0", "x", "increment", (1,), 5, None))


class FakeLedger:
    """A ledger that can be made unreachable."""

    def __init__(self) -> None:
        self.reports: list[Any] = []
        self.reached = True
        self.loses_replies = False
        self.closed = False

    def append(self, reports: Sequence[Any], timeout_s: float) -> bool:
        if self.reached:
            self.reports += reports
        if not self.reached or self.loses_replies:
            raise TimedOut("no answer")
        return self.closed


def make_reporter() -> tuple[Any, Reporter]:
    ledger: Any = FakeLedger()
    return ledger, Reporter(ledger)


def test_a_call_is_announced_immediately() -> None:
    ledger, reporter = make_reporter()
    assert reporter.announce([CALL])
    assert ledger.reports == [CALL]


def test_a_call_whose_announcement_is_not_confirmed_must_not_be_made() -> None:
    ledger, reporter = make_reporter()
    ledger.loses_replies = True
    assert not reporter.announce([CALL])
    ledger.reached = False
    assert not reporter.announce([CALL])


def test_reports_are_kept_until_they_are_sent() -> None:
    ledger, reporter = make_reporter()
    ledger.reached = False
    reporter.add(CALL)
    reporter.add("KeyError: 1")
    assert not reporter.send()
    ledger.reached = True
    assert reporter.send()
    assert ledger.reports == [CALL, "KeyError: 1"]
    assert reporter.send()
    assert len(ledger.reports) == 2


def test_reports_that_are_made_while_sending_are_not_lost() -> None:
    ledger, reporter = make_reporter()
    reporter.add(CALL)
    append = ledger.append

    def append_and_add(reports: Sequence[Any], timeout_s: float) -> bool:
        reporter.add(CALL._replace(number=2))
        ledger.append = append
        return bool(append(reports, timeout_s))

    ledger.append = append_and_add
    assert reporter.send()
    assert reporter.send()
    assert [report.number for report in ledger.reports] == [1, 2]


def test_a_client_learns_that_the_ledger_is_closed() -> None:
    ledger, reporter = make_reporter()
    assert reporter.send()
    assert not reporter.closed
    ledger.closed = True
    assert reporter.send()
    assert reporter.closed
