"""An application whose worker runs in another process."""

import signal
import textwrap
from pathlib import Path

import paxos_ray
from tests.embedding.owners import Programs
from tests.support.gateways import SECRET
from tests.support.soon import SOON_S

ROOT = Path(__file__).resolve().parents[2]


class Shop(Programs):
    """Runs the worker and the clients of the island "shop"."""

    def __init__(self, folder, gateways=None):
        """With `gateways`, the clients connect through one of those instead of the folder."""
        super().__init__(folder)
        self.gateway = gateways and gateways.start("--address", folder / "state")
        self.place = {"storage": str(folder / "state")}
        """The arguments of `attach` that locate the island."""
        if self.gateway:
            self.place = {"address": self.gateway.url, "secret": SECRET}

    def attach(self, **options):
        return paxos_ray.attach("shop", **{**self.place, **options})

    def run(self, source, **options):
        """Start a program that has imported `Order`, and has `place` as `PLACE`."""
        name = f"program_{len(self._started)}.py"
        head = f"sys.path.append({str(ROOT)!r})\nfrom {__package__}.orders import Order\n"
        self.write(name, f"{head}PLACE = {self.place!r}\n{textwrap.dedent(source)}")
        return self.start(name, **options)

    def finish(self, source):
        """Run a program, which must succeed."""
        assert self.run(source).wait(SOON_S) == 0, self.output

    def start_worker(self, before_class="pass", **options):
        self.worker = self.run(f"""
            island = paxos_ray.embed("shop", storage="state", storage_sync=False, **{options!r})
            {before_class}
            island.actors("orders", Order)
            note(os.getpid())
            island.serve_forever()
        """)
        self.await_note(str(self.worker.pid))

    def stop_worker(self, how=signal.SIGTERM):
        self.worker.send_signal(how)
        self.worker.wait(SOON_S)
