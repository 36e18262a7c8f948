"""How a caller calls: blocking, or in a coroutine.

Each call is written once, as a coroutine that takes a style. With `Blocking`, that coroutine never
suspends, so it runs without an event loop.
"""

import asyncio


class Blocking:
    name = "blocking"

    def run(self, coroutine):
        try:
            coroutine.send(None)
        except StopIteration as done:
            return done.value
        raise AssertionError("a blocking caller has no event loop")

    async def call(self, method, *arguments, timeout_s=None, **keywords):
        """Call a method that has a `remote` form."""
        return method(*arguments, **keywords, timeout_s=timeout_s)

    async def wait(self, handle, name, *arguments, once=None, **keywords):
        """Call a method that has an `_async` form, with `once` as its idempotency key."""
        return with_key(getattr(handle, name), once)(*arguments, **keywords)

    async def within(self, manager, body):
        """Run `body` in a `with` block."""
        with manager as grant:
            await body(grant)

    async def run_workflow(self, method, timeout_s):
        """Start a run and return its result."""
        run = method.start() if timeout_s is None else method.start.remote().result(timeout_s)
        return run.result(timeout_s)


class InCoroutine:
    name = "coroutine"

    def run(self, coroutine):
        return asyncio.run(coroutine)

    async def call(self, method, *arguments, timeout_s=None, **keywords):
        response = await method.submit(*arguments, **keywords)
        async with asyncio.timeout(timeout_s):
            return await response

    async def wait(self, handle, name, *arguments, once=None, **keywords):
        method = with_key(getattr(handle, f"{name}_async"), once)
        return await method(*arguments, **keywords)

    async def within(self, manager, body):
        async with manager as grant:
            await body(grant)

    async def run_workflow(self, method, timeout_s):
        starting = await method.start.submit()
        async with asyncio.timeout(timeout_s):
            run = await starting
        async with asyncio.timeout(timeout_s):
            return await run


def with_key(method, key):
    return method if key is None else method.options(idempotency_key=key)


BLOCKING, COROUTINE = Blocking.name, InCoroutine.name
STYLES = {BLOCKING: Blocking(), COROUTINE: InCoroutine()}
