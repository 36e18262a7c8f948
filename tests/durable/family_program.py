"""The program that `drawn_families` deploys. Each release is a copy of this module, with its own
`LEDGER` and `RELEASE`. The workflows do what their `Job` says."""

import asyncio
import sys
from contextlib import suppress

import paxos_ray
from paxos_ray import context, step

LEDGER = ""
RELEASE = 0

CHILD_ERRORS = (PermissionError, paxos_ray.RunCancelled)


def ledger():
    return sys.modules["tests.durable.family_ledger"].ledgers[LEDGER]


def work(kind, name):
    ledger().work(kind, name, RELEASE)


def ship(name, *receipts):
    """The receipts are the results of the children, which the host has to load for this step."""
    work("ship", name)
    return f"the receipt of {name}"


def replace(name, cause):
    ledger().replace(name, cause)


def cause_of(error, child):
    """The name of the job with which an error has begun."""
    return error.args[0] if isinstance(error, PermissionError) else child.name


def workflow_of(job):
    return getattr(context().island.actors(job.group)[job.name], job.method)


async def pause(length):
    if isinstance(length, str):
        await context().receive(length)
    elif length:
        await asyncio.sleep(length)


async def perform():
    job = ledger().jobs[context().key]
    try:
        # Every other release does not fit the journals of earlier pinned runs.
        key = f"quote {RELEASE // 2 if job.is_pinned else 0}"
        await step.options(key=key)(work, "quote", job.name)
        runs = [start(child) for child in job.children]
        await pause(job.pauses[0])
        receipts = [await wait_for(*each) for each in zip(job.children, runs, strict=True)]
        await step.options(limit="bank")(work, "charge", job.name)
        await pause(job.pauses[1])
        return await step.options(by_reference=job.by_reference)(ship, job.name, *receipts)
    except asyncio.CancelledError:
        await step(work, "clean up", job.name)
        raise
    except Exception as error:
        ledger().check_error(job.name, error)
        raise


def start(child):
    if child.start == "start":
        return workflow_of(child).start()
    if child.start == "start with id":
        return workflow_of(child).options(run_id="only").start()
    return None


async def wait_for(child, run):
    waiting = step.options(key=child.name, attempts=child.attempts, pause_s=30)
    try:
        async with asyncio.timeout(child.patience_s):
            if child.start == "in a step":
                return await waiting(delegate, child.name)
            return await waiting(workflow_of(child) if run is None else run.result)
    except TimeoutError:
        ledger().give_up(child.name)
        await step.options(undo=True)(replace, child.name, child.name)
        raise PermissionError(context().key) from None
    except CHILD_ERRORS as error:
        if child.reaction == "raise":
            raise
        is_undo = child.reaction == "undo"
        await step.options(undo=is_undo)(replace, child.name, cause_of(error, child))
        if is_undo:
            raise


async def delegate(name):
    """A step that can fail after its child has ended, and then asks for that child again."""
    child = ledger().jobs[name]
    run = await workflow_of(child).start_async()
    receipt = None
    try:
        receipt = await run
    except CHILD_ERRORS as error:
        if child.reaction != "fall back":
            raise
        replace(name, cause_of(error, child))
    if ledger().take_failure("confirm", name):
        raise ConnectionError(name)
    return receipt


class Shop:
    def __init__(self):
        self.failures = 0

    @paxos_ray.workflow
    async def unpinned_none(self):
        return await perform()

    @paxos_ray.workflow(on_failure="handle")
    async def unpinned_plain(self):
        return await perform()

    @paxos_ray.workflow(on_failure="handle_later")
    async def unpinned_workflow(self):
        return await perform()

    @paxos_ray.workflow(pinned=True)
    async def pinned_none(self):
        return await perform()

    @paxos_ray.workflow(pinned=True, on_failure="handle")
    async def pinned_plain(self):
        return await perform()

    @paxos_ray.workflow(pinned=True, on_failure="handle_later")
    async def pinned_workflow(self):
        return await perform()

    def handle(self, run, error):
        if ledger().take_failure("handle", run.key):  # its message waits until time passes
            raise ConnectionError(run.key)
        self._retry_or_delete(run)

    @paxos_ray.workflow
    async def handle_later(self, run, error):
        job = ledger().jobs[run.key]
        await pause(job.handler_sleep_s)
        await step(work, "notify", run.key)
        if job.handler_retries_in_step and self.failures < job.handler_retries:
            self.failures += 1
            with suppress(paxos_ray.UnknownRun):  # a person has deleted it by its name
                await step(run.retry)
        else:
            self._retry_or_delete(run)

    def _retry_or_delete(self, run):
        job = ledger().jobs[run.key]
        self.failures += 1
        if self.failures <= job.handler_retries:
            run.retry()
        elif job.handler_deletes:
            run.delete()
