"""Runs a function as a step whose first attempts fail or are killed."""

from paxos_ray import context, step, workflow
from tests.durable import outside
from tests.support.soon import SOON_S

Declined = PermissionError  # a class from this module would be copied into the deployment


def is_first():
    return context()._attempt.number == 1  # `attempt` does not count those that were killed


def fail_once():
    if is_first():
        raise Declined


def hold_once():
    """Wait in the first attempt, so that `killed` can kill it here."""
    from tests.durable import outside

    if is_first():
        outside.hold("step")


class Account:
    def __init__(self):
        self.cents = 0

    def deposit(self, cents):
        self.cents += cents

    def deposit_slowly(self, cents):
        from tests.durable import outside

        outside.hold("deposit")
        self.cents += cents

    def withdraw(self, cents):
        from tests.durable import outside

        outside.notes.append(context().call_id)
        if cents > self.cents:
            raise Declined
        self.cents -= cents
        return self.cents

    def balance(self):
        return self.cents

    @workflow
    async def transfer(self, cents):
        self.cents += cents

    @workflow
    async def fail(self):
        raise Declined

    @workflow
    async def count_signals(self):
        count = 0
        while await context().receive("tick"):
            count += 1
        return count

    @workflow
    async def count_requests(self):
        count = 0
        while True:
            request = await context().request("tick")
            count += request.value
            request.reply(count)


def account():
    return context().island.actors("accounts")["ann"]


class Job:
    @workflow
    async def work(self, function, args, options):
        return await step.options(**options)(function, *args)


class Steps:
    """Starts one-step runs on an island that also has an `account`."""

    def __init__(self, island, is_detached):
        self.island = island
        self.account = island.actors("accounts", Account, hosts=1)["ann"]
        self._job = island.actors("workers", Job, hosts=1)["a"]
        self._is_detached = is_detached

    def start(self, function, *args, **options):
        options = {"attempts": 3, "pause_s": 1e-6, "detached": self._is_detached, **options}
        return self._job.work.start(function, args, options)

    def run(self, function, *args, **options):
        return self.start(function, *args, **options).result(SOON_S)

    def killed(self, function, *args):
        """Kill the step's process at `hold_once`, and return the run."""
        run = self.start(function, *args)
        outside.wait("step")
        if self._is_detached:
            self.island.kill_detached_steps()
        else:
            self.island.kill_hosts()
        return run
