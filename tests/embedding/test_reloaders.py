"""The parent of a reloader leaves the island to its child, and no other program does."""

import pytest

from tests.embedding.owners import Programs
from tests.support.soon import SOON_S, attempts, until

pytestmark = pytest.mark.slow

APPLICATION = """
    island = paxos_ray.embed("shop", storage="state")
    note(f"EDIT {island.counter('starts').increment()}")
"""
UVICORN = """
    async def app(scope, receive, send): ...

    if __name__ == "__main__":
        import uvicorn
        uvicorn.run("__main__:app", port=0, reload=True, lifespan="off")
"""
FLASK = """
    import flask
    flask.Flask("shop").run(port=0, debug=True, reloader_type="stat")
"""
DJANGO = """
    from django.conf import settings
    from django.core.management import execute_from_command_line
    settings.configure(DEBUG=True, SECRET_KEY="k", ROOT_URLCONF="__main__")
    urlpatterns = []
    execute_from_command_line(["app.py", "runserver", "127.0.0.1:0"])
"""
WATCHFILES = """
    def serve():
        time.sleep(600)

    if __name__ == "__main__":
        import watchfiles
        watchfiles.run_process(".", target=serve, watch_filter=watchfiles.PythonFilter())
"""
SERVERS = {"uvicorn": UVICORN, "flask": FLASK, "django": DJANGO, "watchfiles": WATCHFILES}


@pytest.mark.parametrize("server", SERVERS)
def test_each_child_of_a_reloader_gets_the_island(tmp_path, server):
    pytest.importorskip(server)
    with Programs(tmp_path) as programs:
        programs.write("app.py", APPLICATION.replace("EDIT", "first") + SERVERS[server])
        programs.start("app.py")
        programs.await_note("first 2")
        for attempt in attempts(lambda: programs.output):
            if any(note.startswith("second") for note in programs.notes):
                break
            if attempt % 40 == 0:  # repeated, since the reloader may not be watching yet
                programs.write("app.py", APPLICATION.replace("EDIT", "second") + SERVERS[server])
        assert "StorageError" not in programs.output


JOBS = """
    def work():
        note(f"step in {os.getpid()}")
        time.sleep(600)

    class Job:
        @paxos_ray.workflow
        async def run(self):
            await paxos_ray.step(work)

    from paxos_ray.embedding import group_starts
    group_starts.QUIET_S = 3_600  # however long the parent takes to become a reloader

    jobs = paxos_ray.embed("shop", storage="state").actors("jobs", Job)
"""


def test_the_parent_leaves_an_open_step_to_its_child(tmp_path):
    with Programs(tmp_path) as programs:
        programs.write("jobs.py", JOBS)
        first = programs.start("-c", "from jobs import *; jobs['a'].run.start(); time.sleep(600)")
        programs.await_note(f"step in {first.pid}")
        first.terminate()
        first.wait()
        programs.write("app.py", "\n    import jobs\n    time.sleep(0.5)\n" + UVICORN)
        parent = programs.start("app.py")
        until(lambda: programs.notes[1:], lambda: programs.output)
        assert f"step in {parent.pid}" not in programs.notes


def test_a_worker_of_multiprocessing_does_not_take_the_island(tmp_path):
    with Programs(tmp_path) as programs:
        programs.write(
            "app.py",
            """
            import multiprocessing
            island = paxos_ray.embed("shop", storage="state", timeout_s=0.5)

            if __name__ == "__main__":
                worker = multiprocessing.get_context("spawn").Process(target=print)
                worker.start()
                worker.join()
                note(f"{worker.exitcode} {island.counter('sold').increment()}")
            """,
        )
        owner = programs.start("app.py")
        owner.wait(SOON_S)
        assert programs.notes == ["1 1"]
        assert f"process {owner.pid} (app.py) has embedded" in programs.output
        assert 'under `if __name__ == "__main__":`' in programs.output
