"""An application that is edited under a reloader, while it has open runs."""

import os
import time

from tests.embedding.owners import Programs

CART = """
import dataclasses, threading

lock = threading.Lock()

@dataclasses.dataclass
class Item:
    name: str

def label(item):
    with lock:
        return f"first {item.name}"

class Cart:
    def add(self):
        self.item = Item("tea")

    @paxos_ray.workflow(pinned=True)
    async def pinned(self):
        await paxos_ray.context().receive("go")
        return await paxos_ray.step(label, self.item)

    @paxos_ray.workflow
    async def follows(self):
        before = await paxos_ray.step(label, self.item)
        await paxos_ray.context().receive("go")
        return before, await paxos_ray.step(label, self.item)

def serve(carts):
    if "pinned" in carts:
        runs = [carts.run(key, "1") for key in ("pinned", "follows")]
        for run in runs:
            run.signal("go")
        note([run.result() for run in runs])
        return
    for key in ("pinned", "follows"):
        carts[key].add()
        run = getattr(carts[key], key).options(run_id="1").start()
        while run.status().state != "waiting":
            time.sleep(0.01)
    note("waiting")
"""


def check_edit(programs: Programs, name: str) -> None:
    """Edit the file that has `CART`, once the server has begun its runs."""
    programs.await_note("waiting")
    path = programs.folder / name
    draft = path.with_suffix(".new")
    draft.write_text(path.read_text().replace("first", "second"))
    draft.replace(path)
    results = str(["first tea", ("first tea", "second tea")])
    # A reloader misses a change that comes before its first look at the file.
    for seconds in range(1, 120):
        if results in programs.notes or programs.output.lower().count("reloading"):
            break
        os.utime(path, (time.time() + seconds,) * 2)
        time.sleep(1)
    programs.await_note(results)
    assert "Traceback" not in programs.output
    assert "the actors" not in programs.output
