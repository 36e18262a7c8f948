"""The test's side of a caller: starts it, sends it commands, cancels it and ends it."""

import os
import signal
import socket
import tempfile
import threading
import uuid
from contextlib import ExitStack, contextmanager, suppress
from multiprocessing.connection import Connection

import ray

from tests.modes import agent, hosted
from tests.modes.agent import Message
from tests.modes.styles import BLOCKING
from tests.support.gateways import SECRET
from tests.support.ray_tasks import kill_unfinished
from tests.support.soon import SOON_S, until

TASK_CPUS = 0.05
"""Small enough that all the tasks of a batch run concurrently."""

EXIT_GRACE_S = 10.0
"""How long a task that was told to exit has before it is killed."""


class Caller:
    """Starts without waiting. The first command waits until the caller has connected."""

    def __init__(self, style):
        self.style = style
        self._cleanup = ExitStack()
        # A socket's path must be short, and pytest's directories are not.
        folder = self._cleanup.enter_context(tempfile.TemporaryDirectory())
        self.address = os.path.join(folder, "socket")
        self._listener = self._cleanup.enter_context(socket.socket(socket.AF_UNIX))
        self._listener.bind(self.address)
        self._listener.listen()
        self._listener.settimeout(SOON_S)
        self._connection = None
        self.pid = None

    def connect(self):
        if self._connection is None:
            accepted, _ = self._listener.accept()
            accepted.setblocking(True)
            self._connection = self._cleanup.enter_context(Connection(accepted.detach()))
            self.pid = self.result()

    def send(self, message):
        self.connect()
        self._connection.send(message)

    def start(self, command, *arguments):
        """Start one of the `commands`."""
        self.send((command, *arguments))

    def run(self, command, *arguments):
        self.start(command, *arguments)
        return self.result()

    def has_outcome(self, within_s=0):
        return self._connection.poll(within_s)

    def outcome(self, within_s=SOON_S):
        assert self.has_outcome(within_s), f"the caller was still waiting after {within_s:g} s"
        return self._connection.recv()

    def result(self):
        value, error = self.outcome()
        if error is not None:
            raise AssertionError(f"the caller raised {error!r}") from error
        return value

    def await_blocked(self):
        """Wait until the current command is waiting for the island."""
        self.send(Message.WATCH)
        outcome = self.outcome()
        assert outcome is Message.BLOCKED, f"the call did not wait: {outcome}"

    @contextmanager
    def delayed(self, how):
        """Block the caller's event loop or fill its backlog in a `with` block."""
        self.send(how)
        assert self.outcome() is Message.BLOCKED
        yield
        self.send(Message.RESUME)

    def leave(self):
        """Finish the innermost call that has returned, which releases what it holds."""
        self.send(Message.LEAVE)
        self.result()

    def cancel(self):
        """Cancel the current command in the way that is usual for this kind of caller."""
        self.send(Message.CANCEL)

    def cancel_during_outage(self):
        self.cancel()

    def exit(self):
        """Exit normally, from wherever the caller is."""
        self.send(Message.EXIT)
        self._await_exit()
        self._connection = None

    def kill(self):
        os.kill(self.pid, signal.SIGKILL)
        self._connection = None

    def retry(self):
        """Run the caller again after it has exited or was killed."""
        self._launch()

    def close(self):
        """End the caller, whatever state a failure has left it in."""
        with self._cleanup:
            if self._connection is not None:
                with suppress(OSError):
                    self._connection.send(Message.EXIT)
            self._stop()

    def _launch(self):
        raise NotImplementedError

    def _await_exit(self):
        raise NotImplementedError

    def _stop(self):
        raise NotImplementedError


class ProgramCaller(Caller):
    """A driver, an embedding program or a client. See `program`."""

    def __init__(self, style, programs, *arguments):
        super().__init__(style)
        self._programs = programs
        self._arguments = arguments
        self._launch()

    def cancel(self):
        if self.style == BLOCKING:
            os.kill(self.pid, signal.SIGINT)
        else:
            super().cancel()

    def kill(self):
        super().kill()
        self._process.wait(SOON_S)

    def _launch(self):
        words = "-m", "tests.modes.program", *map(str, self._arguments), self.style, self.address
        self._process = self._programs.start(*words)

    def _await_exit(self):
        assert self._process.wait(SOON_S) == 0, self._programs.output

    def _stop(self):
        self._process.kill()
        self._process.wait()


class TaskCaller(Caller):
    """A Ray task, which uses the island through Ray or through a gateway."""

    def __init__(self, style, island_name, url=None):
        super().__init__(style)
        self._arguments = island_name, url and (url, SECRET), style, self.address
        options = {"num_cpus": TASK_CPUS}
        if url:
            # Such a task usually runs on another cluster, so its worker must be one that has never
            # used an island through Ray. Its session lasts until that worker exits.
            options |= {"runtime_env": {"env_vars": {"CALLER": "gateway"}}, "max_calls": 1}
        self._task = ray.remote(**options)(hosted.task)
        self._is_retried_by_ray = False
        self._launch()

    def cancel(self):
        ray.cancel(self._reference)  # `asyncio.run` then cancels a coroutine

    def kill(self):
        super().kill()
        self._is_retried_by_ray = True

    def retry(self):
        if not self._is_retried_by_ray:
            self._launch()

    def _launch(self):
        self._reference = self._task.remote(*self._arguments)

    def _await_exit(self):
        with suppress(ray.exceptions.TaskCancelledError):
            ray.get(self._reference, timeout=SOON_S)

    def _stop(self):
        is_exiting = self._connection is not None
        kill_unfinished([self._reference], EXIT_GRACE_S if is_exiting else 0)


class StepCaller(Caller):
    """A step on a host of its own, which exits when the step has returned."""

    def __init__(self, style, island):
        super().__init__(style)
        self._island = island
        self._group = None
        self._launch()

    def cancel(self):
        self._run.cancel()

    def cancel_during_outage(self):
        """Cancel the step's asyncio task, because only the island can cancel its run."""
        super().cancel()

    def retry(self):
        if self._group is None:  # otherwise the step runs again on the next host
            self._launch()

    def _launch(self):
        self._group = f"steps-{uuid.uuid4().hex[:8]}"
        steps = self._island.actors(self._group, hosted.Steps, hosts=1)
        self._run = steps["caller"].serve.start(self.style, self.address)

    def _await_exit(self):
        self._run.wait(SOON_S)
        self._stop()

    def _stop(self):
        if self._group is not None:
            self._island.retire(self._group)
            self._group = None


class ThreadCaller(Caller):
    """A thread in the test's process, with a session of its own on a test island."""

    def __init__(self, style, island):
        super().__init__(style)
        arguments = island.another_client(), style, self.address
        self._thread = threading.Thread(target=agent.serve, args=arguments, daemon=True)
        self._thread.start()

    def _await_exit(self):
        until(lambda: not self._thread.is_alive())

    def _stop(self):
        self._thread.join(1)  # after a failure, it may wait until the island shuts down
