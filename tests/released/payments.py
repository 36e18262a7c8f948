"""Durable actors and a load for them, which `client.py` loads by its path. It only uses the API of
release 0.6.0."""

import os
import threading

import paxos_ray

ACCOUNTS = 16  # enough for each of two hosts to own some
TIMER_MS = 300  # longer than the pause, so that timers wait whenever a host dies
PAUSE_S = 0.1
LIMIT_S = 120


class Account:
    """Lists the payments that each of its methods has handled. A call of `pay` causes a message,
    and that a timer."""

    def __init__(self):
        self.paid, self.received, self.settled, self.announced = [], [], [], []

    def pay(self, payment):
        self.paid.append(payment)
        context = paxos_ray.context()
        context.actors[(context.key + 1) % ACCOUNTS].receive.send(payment)
        return len(self.paid)

    def receive(self, payment):
        self.received.append(payment)
        paxos_ray.context().after(TIMER_MS, self.settle, payment)

    def settle(self, payment):
        self.settled.append(payment)

    def announce(self, payment):
        self.announced.append(payment)

    @paxos_ray.query
    def history(self):
        return vars(self)

    @paxos_ray.query
    def host_pid(self):
        return os.getpid()


class Paying:
    """In a thread, calls each account and sends it a message, in rounds. A payment is the name of
    the payer and the number of the round."""

    def __init__(self, accounts, payer):
        self.accounts, self.payer = [accounts[key] for key in range(ACCOUNTS)], payer
        self.results = []  # for each round, those of the calls
        self.ended = threading.Event()
        self.error = None
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self):
        try:
            while not self.ended.wait(PAUSE_S):
                payment = self.payer, len(self.results)
                sent = [account.announce.send.remote(payment) for account in self.accounts]
                calls = [account.pay.remote(payment) for account in self.accounts]
                for response in sent:
                    response.result(timeout_s=LIMIT_S)
                self.results.append([call.result(timeout_s=LIMIT_S) for call in calls])
        except Exception as error:  # noqa: BLE001 - `rounds` raises it
            self.error = error

    def rounds(self):
        """The number of completed rounds. If one has failed, its error is raised here."""
        if self.error is not None:
            raise self.error
        return len(self.results)

    def stop(self):
        """Complete the current round, and return the results of all."""
        self.ended.set()
        self.thread.join()
        return self.results[: self.rounds()]
