"""The program that `drawn_requests` deploys. Each release is a copy with its own constants."""

import asyncio
import secrets

import paxos_ray
from paxos_ray import context, step

RELEASE = 0
IS_PINNED = False


def quote(number):
    """Each attempt has another result, so a reply shows which attempt it is based on."""
    from tests.durable import request_world

    if number in request_world.broken:
        raise PermissionError(number)
    request_world.quoted.add(number)
    return secrets.token_hex(4)


def note_answer(number):
    """Tell the test about an answer, whether or not it will be committed."""
    from tests.durable import request_world

    request_world.answered.add(number)


def join_and_ask(desk, number, command):
    run = desk.serve.options(if_open="join").start()
    try:
        return run.id, run.ask("do", (number, command))
    except paxos_ray.WrongRunState as error:
        return run.id, str(error)


class Desk:
    def release(self):
        return RELEASE

    @paxos_ray.workflow(pinned=IS_PINNED)
    async def serve(self, read=(), quotes=()):
        """Do what each request says. All reads and answers are also emitted."""
        held = []
        while True:
            request = await self._next_request()
            number, command = request.value
            read += (number,)
            context().emit(("read", number, read))
            if command in ("quote", "break"):
                quotes += (await step.options(attempts=1)(quote, number),)
            elif command == "sleep":
                await asyncio.sleep(30)
            if command == "hold":
                held.append(request)
            else:
                self._answer(request, quotes)
            while command == "release" and held:
                self._answer(held.pop(), quotes)
            if command == "finish":
                return
            if command == "continue":
                for dropped in held:
                    context().emit(("dropped", dropped.value[0], ()))
                context().continue_as_new(read, quotes)

    @paxos_ray.workflow
    async def forward(self, desk, number, command):
        return await step(join_and_ask, desk, number, command)

    async def _next_request(self):
        """The first wait times out, which must lose no request."""
        try:
            async with asyncio.timeout(20):
                return await context().request("do")
        except TimeoutError:
            return await context().request("do")

    def _answer(self, request, quotes):
        number, command = request.value
        if command == "reject":
            request.fail(LookupError(number, *quotes))
        else:
            request.reply((number, *quotes))
        context().emit(("answer", number, (number, *quotes)))
        note_answer(number)
