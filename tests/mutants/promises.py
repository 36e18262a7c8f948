"""Bugs in how a citizen honors a promised ballot and which requests it rejects."""

from typing import Any

import pytest

from paxos_ray.core import request_handlers
from paxos_ray.core.government import Government
from paxos_ray.core.leader import Leader
from paxos_ray.core.position import NO_BALLOT
from paxos_ray.core.state import State
from tests.core.harness import plant
from tests.mutants.mutant import ATTACHED, FORK, PROGRESS, UNAPPLIED, mutant
from tests.scenarios.bugs import BUGS


@mutant(*FORK, "promises are kept")
def promise_not_checked(patch: pytest.MonkeyPatch) -> None:
    """A citizen accepts entries from the old leader after making a promise to a candidate."""
    BUGS["a promise not checked"].plant(patch)


@mutant("promises are kept")
def promise_forgotten_on_a_change_of_government(patch: pytest.MonkeyPatch) -> None:
    """A new government resets the ballot that a citizen has promised to a candidate."""
    rule = "self.promised = max(self.promised, government.ballot)"
    plant(patch, State, "install", rule, "self.promised = government.ballot")


@mutant("promises are kept")
def promise_forgotten_on_starting_anew(patch: pytest.MonkeyPatch) -> None:
    """A citizen that restarts its log after falling too far behind forgets its promised ballot."""
    restart = State.restart

    def forgetful(self: State, *arguments: Any) -> None:
        self.promised = NO_BALLOT
        restart(self, *arguments)

    patch.setattr(State, "restart", forgetful)


@mutant(*FORK, "promises are kept")
def leader_does_not_count_itself(patch: pytest.MonkeyPatch) -> None:
    """A leader keeps leading after it promises another citizen's ballot."""
    patch.setattr(Leader, "superseded", lambda self: None)


@mutant(*FORK)
def promise_without_the_register(patch: pytest.MonkeyPatch) -> None:
    """A citizen that promises a ballot does not return its accepted entries."""
    rule = "Promised(ballot, state.log.top, state.register,"
    plant(patch, request_handlers, "_act_on", rule, rule.replace("state.register", "None"))


@mutant(*FORK, ATTACHED)
def accept_checks_no_tops(patch: pytest.MonkeyPatch) -> None:
    """A delayed accept request is honored after the log has advanced, because its ballot is still
    the promised one (or was also used by an earlier incarnation of its sender).
    """
    accepted = " and not isinstance(request, Accept)"
    plant(patch, request_handlers, "_answer", "top > request.top", "top > request.top" + accepted)
    plant(patch, request_handlers, "_act_on", "proposals[0].previous != state.log.top", "False")
    plant(patch, request_handlers, "is_request", "is_chain(proposed, top)", "is_chain(proposed)")


@mutant(*FORK, "promises are kept", PROGRESS)
def cookie_ignored(patch: pytest.MonkeyPatch) -> None:
    """A citizen honors requests meant for an earlier incarnation of its ID."""
    BUGS["another cookie is the same citizen"].plant(patch)


@mutant(*FORK, PROGRESS, UNAPPLIED)
def another_cookie_is_the_same_citizen(patch: pytest.MonkeyPatch) -> None:
    """A citizen that returns under its old ID with no memory is treated as the same citizen."""
    plant(patch, Government, "lists", " and citizen.cookie == cookie", "")
    BUGS["another cookie is the same citizen"].plant(patch)


@mutant(PROGRESS)
def refused_before_the_log_is_taken_in(patch: pytest.MonkeyPatch) -> None:
    """A citizen that promised another ballot rejects even committed entries and never catches
    up.
    """
    BUGS["refused before the entries are taken in"].plant(patch)


@mutant(*FORK, witness="written_twice")
def vouched_for_without_having_written(patch: pytest.MonkeyPatch) -> None:
    """A citizen tells a peer that the peer's accepted entries are committed, even though it did not
    write those entries itself.
    """
    BUGS["vouched for without having written"].plant(patch)
