"""Warns about code that behaves differently in a durable actor than in a plain object."""

import decimal
import inspect
import os
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress

from paxos_ray.durable.code.deployment import functions_of
from paxos_ray.durable.code.late_imports import second_copy_warnings
from paxos_ray.durable.code.ray_handles import HANDLE_ADVICE
from paxos_ray.durable.data.deployment_fields import INSTALLED_PART, Code
from paxos_ray.durable.deploy.env_files import names_in
from paxos_ray.durable.hosted import hosting_of
from paxos_ray.durable.states.state_pickling import finalizer_warning, has_finalizer
from paxos_ray.machines.classes.decorators import is_pinned, is_workflow
from paxos_ray.machines.user_code import bytecode
from paxos_ray.machines.user_code.checks.class_survey import Survey, survey_of
from paxos_ray.machines.user_code.checks.constant_identity import comparison_warnings
from paxos_ray.machines.user_code.checks.early_variables import early_variable_warnings
from paxos_ray.machines.user_code.field_defaults import field_defaults_of
from paxos_ray.machines.values.reprs import escaped
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import InvalidArgument

_DOTENV_PATHS = ".env", "../.env"


def warn_of_dotenv(name: str, variables: Collection[str]) -> None:
    """Warn if a `.env` file has settings that a source deployment's hosts will not get.

    Looks in the working directory and its parent. `variables` lists the names that hosts do get.
    """
    for path in filter(os.path.isfile, _DOTENV_PATHS):
        with suppress(InvalidArgument):  # the file is unreadable
            if missing := sorted(names_in(path).difference(variables)):
                warning = (
                    f"the file {path} is not deployed, so the hosts will not have "
                    f"{', '.join(missing)}, unless their nodes set them. Pass --env-file {path} "
                    f"to `paxos-ray deploy`, or env_file={path!r} to island.actors"
                )
                warn(name, [warning])


def loop_warnings(cls: type) -> Iterator[str]:
    """Warn if a source-deployed class has `async` methods but does not set `shared_loop`.

    Private methods are ignored, since they may just be part of a workflow.
    """
    methods = [
        method
        for method, function in functions_of(cls).items()
        if method[0] != "_" and not is_workflow(function)
        if inspect.iscoroutinefunction(function)
        or inspect.iscoroutinefunction(inspect.unwrap(function))
    ]
    if methods and hosting_of(cls).shared_loop is None:
        yield (
            f"each call to an async method, such as {cls.__qualname__}.{methods[0]}, runs in its "
            "own event loop, so it cannot use a global asyncio client, engine or lock. To share "
            "one loop, as in a web server, mark the class with "
            "@paxos_ray.hosted(shared_loop=True). To keep separate loops, pass False"
        )


def field_warnings(cls: type) -> Iterator[str]:
    """Warn about the methods that could receive pydantic's `Field` itself as an argument."""
    functions = functions_of(cls)
    codes = (getattr(inspect.unwrap(each), "__code__", None) for each in functions.values())
    mentioned = {name for code in codes if code for name in bytecode.names_in(code)}
    methods = [
        method
        for method, defaults in field_defaults_of(functions).items()
        if not defaults.is_complete or method in mentioned
    ]
    if methods:
        yield (
            f"a parameter of {', '.join(methods)} has a Field as its default. The method gets the "
            "Field itself if a call on `self` omits that argument, or if any Python call omits a "
            "required or positional-only one. Write it as in "
            "`high: Annotated[int, Field(le=10)] = 5`"
        )


def warn(name: str, warnings: Iterable[str]) -> None:
    """Log each distinct warning about the group `name`."""
    for text in dict.fromkeys(warnings):
        log.warning("the actors %r: %s", name, escaped(text))


def pickle_warnings(cls: type, code: Code, variables: Collection[str] | None) -> Iterator[str]:
    """Yield the warnings for deploying a class as a pickle.

    `variables` lists the environment variables that hosts get from a `runtime_env`. None means that
    the hosts run the live class.
    """
    survey = survey_of(cls)
    yield from comparison_warnings(survey)
    if variables is not None:
        yield from second_copy_warnings(survey)
        yield from early_variable_warnings(survey, variables)
    if _relies_on_decimal_context(survey):
        yield (
            "this program changed the decimal precision or rounding mode, which hosts do not "
            "inherit. Use decimal.localcontext in the methods"
        )
    is_installed = any(part.startswith(INSTALLED_PART) for part in code["parts"])
    if is_installed and any(map(is_pinned, functions_of(cls).values())):
        yield (
            f"{cls.__qualname__} has pinned workflows, but its package is installed, so the island "
            "stores only its name. The runs will pause when the package changes. Deploy with "
            "source=True, so that they keep their code"
        )
    if has_finalizer(cls):
        yield finalizer_warning(cls)
    if code["ray_actors"]:
        yield (
            f"the arguments or global variables of {cls.__qualname__} contain a Ray actor handle. "
            f"{HANDLE_ADVICE}"
        )


def _relies_on_decimal_context(survey: Survey) -> bool:
    """Return whether the program changed the decimal context and the code seems to use it."""
    context = decimal.getcontext()
    usual = decimal.DefaultContext
    if context.prec == usual.prec and context.rounding == usual.rounding:
        return False
    names = {name for function in survey.functions for name in function.__code__.co_names}
    uses_decimals = "Decimal" in names or "quantize" in names
    return uses_decimals and "localcontext" not in names
