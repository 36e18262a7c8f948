"""A Django application under load. The variables DRILL_FAULTS and DRILL_SEED choose its faults."""

import itertools
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import httpx

from tests.embedding.owners import Programs
from tests.libraries.django_project import DjangoProject
from tests.support.soon import SOON_S, until

FAULTS = int(os.environ.get("DRILL_FAULTS", "18"))
SEED = int(os.environ.get("DRILL_SEED", "1"))
CONFIRMED_EVERY = 20  # these orders stay open until the faults are over

MODELS = """
class Attempt(models.Model):
    number = models.IntegerField()
    step = models.TextField()
    pid = models.IntegerField()
"""

WORKFLOW = f"""
import time
from concurrent.futures import ThreadPoolExecutor
from orders.models import Attempt

pool = ThreadPoolExecutor(4)  # rejects work once the program is exiting

def work(name, number):
    pool.submit(Attempt.objects.create, number=number, step=name, pid=os.getpid()).result()
    time.sleep(number % 8 / 4 if name == "charge" else 0)
    pool.submit(Attempt.objects.exists).result()

class Order:
    @workflow
    async def place(self, number):
        try:
            await step(work, "reserve", number)
            await step(work, "charge", number)
            if number % {CONFIRMED_EVERY} == 0:
                await context().receive("confirmation")
            await step(work, "mail", number)
        except Exception as error:
            return f"refunded: {{error!r}}"
        return "paid"
"""


class Site(Programs):
    """Gunicorn with four processes, and the customers.

    `bind` is gunicorn's address, and `inside` is a command that runs it elsewhere.
    """

    def __init__(self, project, bind, variables, inside=()):
        super().__init__(project.folder)
        self.acknowledged = []
        self.errors = []
        self._bind = bind
        self._variables = variables
        self._inside = inside
        self._numbers = itertools.count(1)
        self._start_web()

    def _start_web(self, *options):
        words = "-m", "gunicorn", "mysite.wsgi", "--workers=4", f"--bind={self._bind}", *options
        self.web = self.start(*words, inside=self._inside, env=self._variables)

    def browser(self):
        """Return an HTTP client for the site."""
        path = self._bind.removeprefix("unix:")
        transport = httpx.HTTPTransport(uds=None if path == self._bind else path)
        url = f"http://{self._bind if path == self._bind else 'localhost'}"
        return httpx.Client(base_url=url, transport=transport, timeout=SOON_S, trust_env=False)

    def restart_web(self, how, *options):
        os.killpg(self.web.pid, how)
        self.web.wait(SOON_S)
        self._start_web(*options)

    def kill_web_process(self):
        children = Path(f"/proc/{self.web.pid}/task/{self.web.pid}/children").read_text()
        with suppress(ProcessLookupError):
            os.kill(int(children.split()[0]), signal.SIGKILL)

    @contextmanager
    def under_load(self):
        is_over = threading.Event()

        def place_orders():
            with self.browser() as web:
                while not is_over.wait(0.15):
                    number = next(self._numbers)
                    with suppress(httpx.TransportError):  # gunicorn is down
                        response = web.post(f"/orders/{number}/place", data={"cents": number})
                        (self.acknowledged if response.is_success else self.errors).append(number)

        with ThreadPoolExecutor() as pool:
            customers = [pool.submit(place_orders) for _ in range(4)]
            try:
                yield
            finally:
                is_over.set()
        for customer in customers:
            customer.result()

    def await_orders(self, count):
        wanted = len(self.acknowledged) + count
        until(lambda: len(self.acknowledged) >= wanted, lambda: self.output[-5_000:])


def create_project(folder, name, port, settings, database):
    project = DjangoProject(folder, name, port)
    for file, text in {
        "mysite/settings.py": settings,
        "orders/models.py": MODELS,
        "orders/workflows.py": WORKFLOW,
    }.items():
        with (folder / file).open("a") as module:
            module.write(text)
    views = folder / "orders/views.py"
    views.write_text(views.read_text().replace("timeout_s=20", f"timeout_s={SOON_S}"))
    migrate = "python manage.py makemigrations orders && python manage.py migrate"
    project.run([f"export DATABASE_FILE={database}", migrate])
    return project
