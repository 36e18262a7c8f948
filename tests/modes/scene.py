"""One case's caller and objects, with the checks that all events share."""

import time
import uuid
from contextlib import contextmanager

from tests.modes import commands
from tests.modes.uses import Request
from tests.support.soon import SOON_S, attempts, until

FAULT_PATIENCE_S = 5.0
"""How long to wait for something that a known fault prevents."""


class KnownSymptom(AssertionError):
    """The one check has failed that a known fault breaks. Other failures are still unexpected."""


class Scene:
    def __init__(self, usage, place, site, caller, has_fault=False):
        self.usage = usage
        self.place = place
        self.site = site
        self.caller = caller
        self._has_fault = has_fault

    def new_target(self):
        """Create an object at which the call waits, if it can."""
        return Target(self, self.usage.bind(f"{self.usage}-{uuid.uuid4().hex[:8]}"))

    def enter(self, key=None):
        """Make a call to a new object, and leave the caller holding what it returned."""
        target = self.new_target()
        target.enter(key)
        return target

    @contextmanager
    def symptom(self):
        """Mark the check that a known fault may break, and yield how long it should wait."""
        try:
            yield FAULT_PATIENCE_S if self._has_fault else SOON_S
        except AssertionError as error:
            if self._has_fault:
                raise KnownSymptom(str(error)) from error
            raise


class Target:
    """An object that the caller uses, and the number of calls that must be in effect there."""

    def __init__(self, scene, use):
        self.use = use
        self.handle = use.open(scene.site.observer)
        self.effects = 0
        self._caller = scene.caller
        self._request = Request()
        use.prepare(self.handle)
        self._caller.run(commands.open_handle_of, use)  # which may need the island

    def allow(self):
        self.use.allow(self.handle)

    def start(self, timeout_s=None, key=None, command=commands.call):
        self._request = Request(self.effects, timeout_s, key)
        self._caller.start(command, self.use, self._request)

    def start_waiting(self, key=None):
        """Start a call that cannot proceed, and wait until it is blocked."""
        self.start(key=key)
        self._caller.await_blocked()
        if self.use.has_waiters:
            self.expect(waiters=1)
            self._caller.await_blocked()

    def outcome(self):
        """Wait for the outcome of a call that can proceed."""
        for _ in attempts(lambda: f"the call to {self.use.name} did not return"):
            self.use.serve(self.handle)
            if self._caller.has_outcome():
                break
        return self._caller.outcome()

    def accept(self, outcome):
        """Check that the current call has succeeded, with exactly one effect."""
        if outcome.error is not None:
            raise AssertionError(f"the call raised {outcome.error!r}") from outcome.error
        self.use.check(self.handle, self._request.number, outcome.value)
        self.effects += self.use.has_effect
        self.expect()

    def enter(self, key=None):
        self.allow()
        self.start(key=key)
        self.accept(self.outcome())

    def leave(self):
        """Check that the caller still has what it got, and let it finish its call."""
        self.expect()
        self._caller.leave()
        self.expect_released()

    def use_once(self, key=None):
        """Check that the caller can use the object.

        A process's writes keep their order, so this also reveals a late effect of an earlier call.
        """
        self.enter(key)
        self.leave()

    def expect_released(self, within_s=SOON_S):
        if self.use.is_held:
            self.effects = 0
        self.expect(within_s=within_s)

    def expect_renewal(self):
        """Wait until the caller's kept lease is extended."""
        (before,) = self.use.leases(self.handle)
        until(lambda: self.use.leases(self.handle) != [before])
        assert self.use.effects(self.handle) == 1

    def expect_abandoned(self, is_withdrawn):
        """Check a call that its caller has stopped waiting for, and that the object still works."""
        self._caller.run(commands.flush)
        if is_withdrawn:
            self.expect()
        self.allow()
        self.effects += self.use.has_effect and not is_withdrawn
        self.expect()
        self.use_once()

    def expect(self, waiters=0, within_s=SOON_S):
        """Wait until the object shows `effects` and this many waiters."""
        began = time.monotonic()
        for _ in attempts():
            effects, seen = self.use.effects(self.handle), self.use.waiters(self.handle)
            if (effects, seen) == (self.effects, waiters):
                return
            problem = (
                f"{self.use.name} shows {effects} effects and {seen} waiters, "
                f"instead of {self.effects} and {waiters}"
            )
            assert time.monotonic() - began < min(within_s, SOON_S - 1), problem
