"""Real programs and signals: a stop records no failure, and a grace period repeats no step."""

import os
import signal

import pytest

from tests.embedding.owners import Programs
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow

KINDS = "plain", "async", "detached", "message", "timer"

# The first process stops during one piece of work of each kind. The second reports the outcomes.
SHOP = """
    import asyncio, contextlib, logging, signal, subprocess, threading
    from concurrent.futures import ThreadPoolExecutor
    from paxos_ray import context, step

    logging.basicConfig(level=logging.INFO)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGHUP, signal.SIG_DFL)

    def wait_for(text, count=1, file="notes"):
        while not os.path.exists(file) or open(file).read().count(text) < count:
            time.sleep(0.01)

    def use_pool():
        with ThreadPoolExecutor() as pool:
            pool.submit(time.sleep, 0.01).result()

    def use_client():
        wait_for("closed")
        raise OSError("the client is closed")

    def close_client():
        note("closed")
        wait_for("raised", 5)
        time.sleep(0.5)  # time to record the failures

    def charge(kind):
        if sys.argv[1] == "first":
            note(f"started {kind}")
            try:
                work()
            except Exception:
                note("raised")
                raise
        note(f"charged {kind} {sys.argv[1]}")

    async def charge_async(kind):
        await asyncio.to_thread(charge, kind)

    class Order:
        def handle(self, kind):
            charge(kind)

        def remind(self):
            context().after(0, self.handle, "timer")

        @paxos_ray.workflow
        async def place(self, kind):
            function = charge_async if kind == "async" else charge
            try:
                await step.options(detached=kind == "detached")(function, kind)
            except Exception:
                return "refunded"
            return await step(ship)

    def ship():
        return f"shipped by {sys.argv[1]}"

    def start(**options):
        island = paxos_ray.embed("shop", storage="state", **options)
        orders = island.actors("orders", Order, attempts=1)
        kinds = "plain", "async", "detached"
        runs = [orders[kind].place.options(run_id="1").start(kind) for kind in kinds]
        if sys.argv[1] == "second":
            note({run.result() for run in runs})
            if not orders.status().dead:
                wait_for("charged message")
                wait_for("charged timer")
            os._exit(0)
        orders["message"].handle.send("message")
        orders["timer"].remind()
        wait_for("started", 5)
        return island

    def serve(island):
        start_all = island._running.hosts.start_all
        island._running.hosts.start_all = lambda: (start_all(), note("ready"))
        island.serve_forever()
"""

POOL = """
    def work():
        while True:
            use_pool()

    island = start()
    import atexit
    atexit.register(close_client)
"""

UVICORN = """
    import fastapi, uvicorn
    work = use_client

    @contextlib.asynccontextmanager
    async def lifespan(app):
        {inside}
        asyncio.get_running_loop().call_later(0.1, note, "ready")
        yield
        close_client()

    {before}
    uvicorn.run(fastapi.FastAPI(lifespan=lifespan), host="127.0.0.1", port=0)
"""

ASYNCIO = """
    from paxos_ray.durable.runtime import program_stop
    program_stop.BRIEF_HOLD_S = 60
    work = use_client

    async def main():
        task = asyncio.current_task()
        asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, task.cancel)
        try:
            note("ready")
            while True:
                await asyncio.sleep(0.01)
        except asyncio.CancelledError:
            close_client()

    start()
    assert signal.getsignal(signal.SIGINT) is signal.default_int_handler
    asyncio.run(main())
"""

SUBPROCESS = """
    def work():
        if subprocess.call("echo child >> notes; exec sleep 1000", shell=True):
            raise OSError("the converter failed")

    island = start()
    wait_for("child", 5)
    try:
        serve(island)
    finally:
        close_client()
"""

STOPS = {
    "pool, exit": (POOL, None),
    "pool, Ctrl-C": (POOL + "    serve(island)", signal.SIGINT),
    "embed before uvicorn": (UVICORN.format(before="start()", inside=""), signal.SIGTERM),
    "embed in lifespan": (UVICORN.format(before="", inside="start()"), signal.SIGINT),
    "asyncio.run": (ASYNCIO, signal.SIGINT),
    "add_signal_handler": (ASYNCIO, signal.SIGHUP),
    "subprocess": (SUBPROCESS, signal.SIGINT),
}


@pytest.fixture
def programs(tmp_path):
    with Programs(tmp_path) as programs:
        yield programs


def start_and_signal(programs, source, number):
    programs.write("app.py", SHOP + source)
    program = programs.start("app.py", "first")
    if number is not None:
        programs.await_note("ready")
        os.killpg(program.pid, number)
    return program


def check_restart(programs, charged_by):
    assert programs.start("app.py", "second").wait(SOON_S) == 0, programs.output
    assert "{'shipped by second'}" in programs.notes
    charges = [note for note in programs.notes if note.startswith("charged")]
    assert sorted(charges) == sorted(f"charged {kind} {charged_by}" for kind in KINDS)


@pytest.mark.parametrize("stop", STOPS)
def test_failures_during_a_stop_are_logged_but_not_recorded(programs, stop):
    start_and_signal(programs, *STOPS[stop]).wait(SOON_S)
    check_restart(programs, charged_by="second")
    assert programs.output.count("failed while the program is stopping") == len(KINDS)
    assert "interrupted 3 steps" in programs.output


GRACEFUL = """
    def work():
        wait_for("finish")
        use_pool()
        assert "closed" not in open("notes").read()

    island = start(grace_s=1000)
"""

SERVING = """
    try:
        serve(island)
    finally:
        note("closed")
"""


EXIT_CODES = {None: [0], signal.SIGINT: [-signal.SIGINT], signal.SIGTERM: [-signal.SIGTERM]}
WAIT_WARNING = "WARNING:paxos_ray:island 'shop' is stopping"


def await_grace_period(programs):
    until(lambda: "waiting up to 1000 s" in programs.output, lambda: programs.output)


@pytest.mark.parametrize("number", [None, signal.SIGINT, signal.SIGTERM])
def test_running_work_finishes_in_the_grace_period(programs, number):
    program = start_and_signal(programs, GRACEFUL + (SERVING if number else ""), number)
    await_grace_period(programs)
    if number == signal.SIGTERM:  # a supervisor may signal both the process and its group
        program.terminate()
    with (programs.folder / "notes").open("a") as notes:
        notes.write("finish\n")
    assert program.wait(SOON_S) in EXIT_CODES[number]
    assert programs.output.count("WARNING") == programs.output.count(WAIT_WARNING) <= 1
    check_restart(programs, charged_by="first")


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_ctrl_c_ends_the_grace_period(programs, number):
    program = start_and_signal(programs, GRACEFUL + SERVING, number)
    until(lambda: WAIT_WARNING in programs.output)
    program.send_signal(signal.SIGINT)
    assert program.wait(SOON_S) in EXIT_CODES[number]
    assert "raise grace_s" not in programs.output
    assert "interrupted 3 steps" in programs.output
    check_restart(programs, charged_by="second")


PRINTING = """
    import io

    class Terminal(io.FileIO):
        def write(self, data):  # the stream's buffer is locked during this call
            if data == b"progress":
                signal.raise_signal(signal.SIGTERM)
            return super().write(data)

    work = use_client
    start(grace_s=0)
    stream = io.TextIOWrapper(io.BufferedWriter(Terminal(2, "w", closefd=False)))
    sys.{name} = logging.root.handlers[0].stream = stream
    print("progress", end="", file=stream, flush=True)
    wait_for("never")
"""


@pytest.mark.parametrize("name", ["stdout", "stderr"])
def test_sigterm_during_a_print_does_not_block_the_stop(programs, name):
    program = start_and_signal(programs, PRINTING.format(name=name), None)
    assert program.wait(SOON_S) == -signal.SIGTERM
    assert "interrupted 3 steps" in programs.output
    check_restart(programs, charged_by="second")


SLOW_HANDLER = """
    import logging, signal

    class Slow(logging.Handler):
        def handle(self, record):
            time.sleep(1)
            note("logged")

    class Order:
        @paxos_ray.workflow
        async def place(self):
            raise ValueError

    logging.getLogger("paxos_ray.failures").addHandler(Slow())
    island = paxos_ray.embed("shop", storage="state")
    try:
        island.actors("orders", Order)["ann"].place()
    except ValueError:
        exec(sys.argv[1])
"""


@pytest.mark.parametrize(
    "stop",
    [
        "island.shutdown(); os._exit(0)",
        "signal.raise_signal(signal.SIGTERM)",
        "import atexit; atexit.register(os._exit, 0)",  # Sentry closes in an exit handler
    ],
)
def test_a_stop_flushes_the_failure_log(programs, stop):
    programs.write("app.py", SLOW_HANDLER)
    programs.start("app.py", stop).wait(SOON_S)
    assert programs.notes == ["logged"]


def test_a_test_island_flushes_the_failure_log_too(programs):
    source = SLOW_HANDLER.replace('embed("shop", storage="state")', "testing.island()")
    programs.write("app.py", "    import paxos_ray.testing" + source)
    programs.start("app.py", "island.shutdown(); os._exit(0)").wait(SOON_S)
    assert programs.notes == ["logged"], programs.output


def test_embed_raises_the_open_file_limit(programs):
    source = """
        import resource, socket
        _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (256, hard))
        paxos_ray.embed("shop", storage="state")
        sockets = [socket.socket() for _ in range(300)]
    """
    programs.write("app.py", source)
    assert programs.start("app.py").wait(SOON_S) == 0, programs.output


def test_the_next_worker_completes_a_client_call_that_failed_during_the_stop(programs):
    source = """
    work = use_client
    island = paxos_ray.embed("shop", storage="state")
    island.actors("orders", Order)
    try:
        serve(island)
    finally:
        note("closed")
        wait_for("failed while the program is stopping", file="output")
    """
    worker = start_and_signal(programs, source, None)
    programs.await_note("ready")
    call = "paxos_ray.attach('shop', storage='state').actors('orders')['a'].handle.remote('call')"
    client = programs.start("-c", f"import paxos_ray; {call}.result({SOON_S})")
    programs.await_note("started call")
    worker.send_signal(signal.SIGINT)
    worker.wait(SOON_S)
    programs.start("app.py", "second")
    assert client.wait(SOON_S) == 0, programs.output
    assert "charged call second" in programs.notes
