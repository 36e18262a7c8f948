"""A `multiprocessing` child ends its session as a main program does: after its threads."""

import pytest

from tests.support.soon import SOON_S

pytestmark = pytest.mark.slow

PROGRAM = """
    import multiprocessing, threading
    from concurrent.futures import ThreadPoolExecutor
    from paxos_ray.remote_clients import routing_client

    routing_client.EXIT_TIMEOUT_S = {soon_s}
    island = paxos_ray.attach("shop", **PLACE)
    lock, writes = island.lock({name!r}), island.counter({name!r} + " writes")
    if {connects!r} == "import":
        island.objects()

    def hold(has_lock):
        if {connects!r} == "late":
            threading.main_thread().join()
        token = lock.acquire()
        has_lock.set()
        threading.main_thread().join()
        threading.Thread(target=finish, args=[token]).start()

    def finish(token):
        time.sleep(0.5)  # long enough for a premature end of the session
        lock.renew(token)
        for _ in range(300):
            writes.increment.remote()

    def target():
        global idle_pool
        idle_pool = ThreadPoolExecutor()
        idle_pool.submit(int).result()
        has_lock = threading.Event()
        threading.Thread(target=hold, args=[has_lock]).start()
        if {connects!r} != "late":
            has_lock.wait()

    if __name__ == "__main__":
        child = multiprocessing.get_context({method!r}).Process(target=target)
        child.start()
        child.join()
        assert writes.value() == 300
        lock.acquire(timeout_s=20)  # less than `session_ms`
"""


@pytest.mark.parametrize(
    ("method", "connects"),
    [
        ("fork", "target"),
        ("fork", "late"),
        ("forkserver", "import"),
        ("spawn", "target"),
    ],
)
def test_a_thread_keeps_its_lock(served, method, connects):
    """The child connects in its `target`, on `import`, or `late`, after its target has returned."""
    name = f"{method} {connects}"
    served.finish(PROGRAM.format(name=name, method=method, connects=connects, soon_s=SOON_S))


def test_the_exit_handlers_of_a_spawned_child_still_have_its_session(served):
    served.finish("""
        import atexit, multiprocessing
        lock = paxos_ray.attach("shop", **PLACE).lock("handlers")

        def target():
            token = lock.acquire()
            atexit.register(lambda: (lock.release(token), note("released")))

        if __name__ == "__main__":
            multiprocessing.get_context("spawn").Process(target=target).start()
    """)
    assert "released" in served.notes


@pytest.mark.parametrize(
    "joining",
    [
        "for thread in others(): thread.join()",
        "while threads := others(): threads[0].join()",
    ],
    ids=["once", "until none is left"],
)
def test_a_thread_of_a_forked_child_can_join_all_others(served, joining):
    served.finish(f"""
        import multiprocessing, threading
        lock = paxos_ray.attach("shop", **PLACE).lock({joining!r})

        def others():
            own = threading.current_thread(), threading.main_thread()
            return [each for each in threading.enumerate() if not each.daemon and each not in own]

        def supervise(token):
            threading.main_thread().join()
            {joining}
            time.sleep(0.5)  # long enough for a premature end of the session
            lock.renew(token)
            note({joining!r})

        def target():
            threading.Thread(target=supervise, args=[lock.acquire()]).start()

        if __name__ == "__main__":
            child = multiprocessing.get_context("fork").Process(target=target, daemon=True)
            child.start()
            child.join({SOON_S / 2})
            assert child.exitcode == 0
            lock.acquire(timeout_s=20)  # less than `session_ms`
    """)
    assert joining in served.notes


def test_a_forked_child_that_never_connects_gets_no_extra_thread(served):
    served.finish(f"""
        import multiprocessing.pool, threading
        paxos_ray.attach("shop", **PLACE).objects()

        def supervise():
            threading.main_thread().join()
            note(f"{{threading.active_count()}} threads")

        if __name__ == "__main__":
            target = lambda: threading.Thread(target=supervise).start()
            child = multiprocessing.get_context("fork").Process(target=target, daemon=True)
            child.start()
            child.join({SOON_S / 2})
    """)
    assert "2 threads" in served.notes
