"""The caller's side of a case: runs the test's commands in a program, a task, a step or a thread.

The test sends them over a Unix socket, which works while the island is frozen or down. A command is
a coroutine function that takes the `Agent`. It runs in the thread or task that user code would.
"""

import asyncio
import linecache
import queue
import re
import sys
import threading
import time
import traceback
from contextlib import ExitStack, suppress
from enum import Enum, auto
from multiprocessing.connection import Client
from os import getpid
from typing import NamedTuple

from tests.modes.styles import BLOCKING, STYLES

SAMPLE_INTERVAL_S = 0.03
_BLOCKING_CALL = re.compile(r"\bblocking\.(wait|result)\(")


class Message(Enum):
    """The messages other than commands and outcomes."""

    LEAVE = auto()  # return from the innermost `Agent.stay`
    EXIT = auto()  # unwind the stack, as `sys.exit` does
    CANCEL = auto()  # cancel the asyncio task
    WATCH = auto()  # respond with BLOCKED once the command is waiting for the island
    BLOCKED = auto()
    BLOCK_LOOP = auto()  # block the event loop until RESUME, and respond with BLOCKED
    FILL_BACKLOG = auto()  # use up the client's capacity until RESUME, and respond with BLOCKED
    RESUME = auto()


class Outcome(NamedTuple):
    value: object = None
    error: BaseException | None = None


class Exit(BaseException):
    """Unwinds a caller's stack."""


async def outcome_of(coroutine):
    try:
        return Outcome(await coroutine)
    except (Exception, KeyboardInterrupt, asyncio.CancelledError) as error:  # noqa: BLE001
        error.add_note(f"In the caller:\n{traceback.format_exc()}")
        return Outcome(error=error.with_traceback(None))


class Agent:
    def __init__(self, island, style, address):
        self.island = island
        self.style = STYLES[style]
        self._connection = Client(address)
        self._sending = threading.Lock()
        self._thread_id = threading.get_ident()
        self._task = None if style == BLOCKING else asyncio.current_task()
        self._inbox = queue.SimpleQueue() if style == BLOCKING else asyncio.Queue()
        self._handles = {}
        self._received = self._answered = 0
        self._delays = ExitStack()
        self.background = []

    def handle(self, use):
        """Return the handle for a use. It stays the same, so a forked child can inherit it."""
        if use.name not in self._handles:
            self._handles[use.name] = use.open(self.island)
        return self._handles[use.name]

    async def serve(self):
        self._send(Outcome(getpid()))
        reader = threading.Thread(target=self._read, daemon=True)
        reader.start()
        with suppress(Exit):
            await self._run_commands()
        reader.join()
        self._connection.close()

    async def stay(self, result):
        """Report a result from the middle of a command, and run other commands until `LEAVE`."""
        self._answer(Outcome(result))
        await self._run_commands()

    async def _run_commands(self):
        while True:
            command = self._inbox.get() if self._task is None else await self._inbox.get()
            if command is Message.EXIT:
                raise Exit
            if command is Message.LEAVE:
                return
            function, *arguments = command
            outcome = await outcome_of(function(self, *arguments))
            if isinstance(outcome.error, asyncio.CancelledError):
                self._task.uncancel()
            self._answer(outcome)

    def _answer(self, outcome):
        self._answered += 1
        self._send(outcome)

    def _send(self, message):
        with self._sending, suppress(ConnectionError):  # the test has already failed
            self._connection.send(message)

    def _read(self):
        message = None
        while message is not Message.EXIT:
            try:
                message = self._connection.recv()
            except EOFError, ConnectionError:
                message = Message.EXIT
            if message is Message.WATCH:
                self._report_when_blocked()
            elif message is Message.CANCEL:
                self._task.get_loop().call_soon_threadsafe(self._task.cancel)
            elif message is Message.BLOCK_LOOP:
                self._block_loop()
            elif message is Message.FILL_BACKLOG:
                self._fill_backlog()
            elif message is Message.RESUME:
                self._delays.close()
            else:
                self._received += 1
                self._deliver(message)
        self._delays.close()

    def _block_loop(self):
        def block():
            self._send(Message.BLOCKED)
            resumed.wait()

        resumed = threading.Event()
        self._delays.callback(resumed.set)
        self._task.get_loop().call_soon_threadsafe(block)

    def _fill_backlog(self):
        flow_control = next(iter(self._handles.values())).client.flow_control
        flow_control.force(flow_control.limit)
        self._delays.callback(flow_control.leave, flow_control.limit, 1)
        self._send(Message.BLOCKED)

    def _deliver(self, command):
        if self._task is None:
            self._inbox.put(command)
        else:
            self._task.get_loop().call_soon_threadsafe(self._inbox.put_nowait, command)

    def _report_when_blocked(self):
        """Wait until two samples in a row find the command in the same wait, unless it ends."""
        previous = None
        while self._answered < self._received:
            current = self._blocked_frame() if self._task is None else self._awaited_future()
            if current is not None and current is previous:
                self._send(Message.BLOCKED)
                return
            previous = current
            time.sleep(SAMPLE_INTERVAL_S)

    def _blocked_frame(self):
        for frame, line in traceback.walk_stack(sys._current_frames()[self._thread_id]):
            if _BLOCKING_CALL.search(linecache.getline(frame.f_code.co_filename, line or 0)):
                return frame
        return None

    def _awaited_future(self):
        return self._task._fut_waiter if self._inbox.empty() else None


def serve(island, style, address):
    """Run the test's commands in this thread, or in a new event loop, until it says to exit."""

    async def start():
        await Agent(island, style, address).serve()

    STYLES[style].run(start())
