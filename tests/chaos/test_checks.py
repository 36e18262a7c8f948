"""The checks on invented histories: they must find each planted error."""

from collections import Counter
from collections.abc import Sequence

from paxos_ray.chaos import checks
from paxos_ray.chaos.checks import MAX_LISTED, CallHistory, CallReport, ObservedLog
from paxos_ray.chaos.random_calls import private_counter
from paxos_ray.core.position import Position
from paxos_ray.machines.replica.log_entries import LogEntry, LogOperation
from paxos_ray.simulation.histories.history import Operation

RUN = "chaos-x"
SESSION = Position(1, 2)
PRIVATE = private_counter(RUN, "home-0.0")


def increment(
    at: int, n: int, result: int | None, object: str = f"{RUN}/0/1", client: str = "home-0.0/0"
) -> Operation:
    returned = None if result is None else at + 1
    return Operation(client, object, "increment", (n,), at, returned, result)


def read(at: int, result: int) -> Operation:
    return Operation("away-1.0/0", f"{RUN}/0/1", "value", (), at, at + 1, result)


def log_of(entries: Sequence[tuple[int, Sequence[int]]]) -> ObservedLog:
    """A log with one entry for each batch of increments, given as its first sequence number and the
    amounts. The results in the log are correct."""
    log, value = ObservedLog(RUN), 0
    for number, (first, amounts) in enumerate(entries, 1):
        operations = []
        for sequence, n in enumerate(amounts, first):
            value += n
            operations.append(LogOperation(sequence, PRIVATE, "increment", (n,), value))
        log.add(LogEntry(Position(3, number), number, None, SESSION, tuple(operations)))
    return log


def private_calls(*results: tuple[int, int | None]) -> list[Operation]:
    return [
        increment(10 * at, n, result, PRIVATE, "home-0.0/own")
        for at, (n, result) in enumerate(results)
    ]


# -- linearizable ---------------------------------------------------------------------------------


def test_a_linearizable_history_is_good() -> None:
    history = [increment(0, 2, 2), increment(0, 3, 5), read(10, 5), increment(20, 1, None)]
    check = checks.linearizable(history)
    assert check.good
    assert check.says == "4 calls of 1 objects, 1 of unknown outcome"


def test_a_lost_increment_is_found() -> None:
    check = checks.linearizable([increment(0, 2, 2), increment(10, 3, 5), read(20, 2)])
    assert not check.good
    assert "is not linearizable" in check.wrong[0]


def test_a_doubled_increment_is_found() -> None:
    assert not checks.linearizable([increment(0, 2, 2), read(20, 4)]).good


def test_a_stale_read_is_found() -> None:
    history = [increment(0, 2, 2), read(10, 2), increment(20, 2, 4), read(30, 2)]
    assert not checks.linearizable(history).good


def test_a_call_with_an_unknown_outcome_can_explain_a_read() -> None:
    assert checks.linearizable([increment(0, 2, 2), increment(5, 2, None), read(20, 4)]).good


def test_a_history_with_an_unknown_method_is_not_decided() -> None:
    wrong = Operation("home-0.0/0", f"{RUN}/0/1", "multiply", (2,), 1, 2, 2)
    (sentence,) = checks.linearizable([wrong]).wrong
    assert sentence.startswith("not decided")


# -- exactly once ---------------------------------------------------------------------------------


def test_operations_that_are_applied_once_are_good() -> None:
    log = log_of([(1, (1, 2)), (3, (3,)), (4, ())])
    check = checks.exactly_once(private_calls((1, 1), (2, 3), (3, None), (4, None)), log)
    assert check.good, check.wrong
    assert check.says == "2 acknowledged and 2 other operations compared with 3 entries of the log"


def test_a_lost_operation_is_found() -> None:
    check = checks.exactly_once(private_calls((1, 1), (2, 3)), log_of([(1, (1,))]))
    assert any("acknowledged and is not applied" in error for error in check.wrong)


def test_an_operation_applied_twice_with_different_numbers_is_found() -> None:
    check = checks.exactly_once(private_calls((1, 1)), log_of([(1, (1,)), (2, (1,))]))
    assert any("applied 2 times" in error for error in check.wrong)


def test_an_operation_applied_twice_with_the_same_number_is_found() -> None:
    check = checks.exactly_once(private_calls((1, 1)), log_of([(1, (1,)), (1, (1,))]))
    assert any("and again at" in error for error in check.wrong)


def test_an_operation_with_an_unknown_outcome_is_applied_at_most_once() -> None:
    check = checks.exactly_once(private_calls((1, None)), log_of([(1, (1,)), (2, (1,))]))
    assert not check.good


def test_an_operation_that_no_client_has_made_is_found() -> None:
    check = checks.exactly_once(private_calls((1, 1)), log_of([(1, (1, 7))]))
    assert any("belongs to no client" in error for error in check.wrong)


def test_a_wrong_result_is_detected() -> None:
    check = checks.exactly_once(private_calls((1, 1), (2, 2)), log_of([(1, (1, 2))]))
    assert any("returned 2 instead of 3" in error for error in check.wrong)


def test_results_in_the_log_are_checked() -> None:
    log = ObservedLog(RUN)
    operation = LogOperation(1, PRIVATE, "increment", (1,), 2)
    log.add(LogEntry(Position(3, 1), 1, None, SESSION, (operation,)))
    assert "returned 2 instead of 1" in checks.exactly_once(private_calls((1, 1)), log).wrong[0]


def test_a_log_with_a_repeated_position_is_found() -> None:
    log = log_of([(1, (1,)), (2, (2,))])
    log.add(LogEntry(Position(3, 2), 3))
    assert log.wrong == ["the log has 3/2 after 3/2"]


def test_operations_on_other_objects_are_ignored() -> None:
    log = ObservedLog(RUN)
    operation = LogOperation(1, "sold", "increment", (1,), 17)
    log.add(LogEntry(Position(3, 1), 1, None, SESSION, (operation,)))
    assert checks.exactly_once([], log).good


# -- the rest -------------------------------------------------------------------------------------


def test_states() -> None:
    assert checks.same_state({"a": "d1", "b": "d1"}, ()).good
    assert not checks.same_state({"a": "d1", "b": "d2"}, ()).good
    assert not checks.same_state({"a": "d1", "b": None}, ()).good
    assert not checks.same_state({}, ()).good
    assert not checks.same_state({"a": "d1"}, ["b differed"]).good


def test_a_fault_that_was_not_tried_is_bad() -> None:
    assert checks.tried(("kill", "scale"), Counter({"kill": 1, "scale": 2})).good
    (sentence,) = checks.tried(("kill", "scale"), Counter({"kill": 1})).wrong
    assert sentence == "scale was requested, but never took place"


def test_errors_that_no_fault_explains() -> None:
    assert checks.undisturbed([], 1).good
    assert not checks.undisturbed([], 0).good
    errors = ["KeyError: 7"] * 3
    assert checks.undisturbed(errors, 1).wrong == ("KeyError: 7 (3 times)",)


def test_only_some_of_many_errors_are_shown() -> None:
    check = checks.healed([f"round {number}" for number in range(MAX_LISTED + 5)])
    assert len(check.wrong) == MAX_LISTED + 1
    assert check.wrong[-1] == "and 5 more"


# -- reports of clients ---------------------------------------------------------------------------


def test_a_history_counts_repeated_reports_once_in_any_order() -> None:
    begun = CallReport(1, increment(5, 2, None))
    ended = CallReport(1, increment(5, 2, 2), 6)
    for order in ([begun, ended], [ended, begun], [begun, ended, begun, ended]):
        history = CallHistory(RUN)
        history.add(order)
        assert history.shared() == [ended.operation]
        assert history.answered == 1


def test_a_history_keeps_unfinished_calls() -> None:
    history = CallHistory(RUN)
    history.add([CallReport(1, increment(5, 2, None)), CallReport(2, *private_calls((3, None)))])
    history.add(["KeyError: 1"])
    assert [operation.arguments for operation in history.shared()] == [(2,)]
    assert [operation.arguments for operation in history.owned()] == [(3,)]
    assert history.answered == 0
    assert len(history.errors) == 1
