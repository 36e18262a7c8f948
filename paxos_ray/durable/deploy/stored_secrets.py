"""Finds the secrets that a deployment's pickles would store in plain text."""

import inspect
import re
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from operator import attrgetter
from types import FunctionType, ModuleType
from typing import Any, Final

from paxos_ray.durable.code.local_values import reduce_deployed
from paxos_ray.durable.data.deployment_fields import Code
from paxos_ray.machines.classes.deployed_class import is_secret, secret_types
from paxos_ray.machines.errors import InvalidArguments, InvalidClass
from paxos_ray.machines.user_code.by_value import pack_with_code
from paxos_ray.machines.user_code.bytecode import closure_of, global_names
from paxos_ray.machines.user_code.checks.class_survey import survey_of
from paxos_ray.machines.user_code.checks.constant_finder import defaults_of
from paxos_ray.machines.user_code.digests.structural_digest import cell_content
from paxos_ray.machines.user_code.user_modules import is_user_module

_CODE: Final = (type, FunctionType, ModuleType)
_STORED: Final = "has a secret, which the island's files and backups would contain in plain text"
_CREDENTIAL: Final = re.compile(
    r"\w*(key|token|secret|password|passwd|passphrase|_pass|_pwd)s?(_base|_?\d+)?=.{12}"
    r"|\w*=.*://[^\s/]*:[^\s/]+@",
    re.IGNORECASE,
)
"""Matches an assignment of a credential. A shorter one could appear in a pickle by chance."""
_FROM_ENV_FILE: Final = "the value of the env file's variable {}, which the island would store"


def refuse_credentials(
    cls: type, code: Code, variables: Mapping[str, str], earlier: Code | None
) -> None:
    """Raise if the code or its arguments contain a credential from an env file.

    One that the `earlier` code already contains is allowed.
    """
    stored = [] if earlier is None else _pickles_of(earlier)
    for name, value in _new_credentials(variables, _pickles_of(code), stored):
        survey = survey_of(cls)
        if _is_written_in([*survey.classes, *survey.functions], variables[name]):
            continue
        problem = _FROM_ENV_FILE.format(name)
        if value in code["arguments"]:
            raise InvalidArguments(f"the arguments contain {problem}. Read it in a method")
        raise InvalidClass(
            f"a global, class attribute or default of the code contains {problem}. Read it in a "
            "method, or deploy with source=True"
        )


def refuse_copied_secrets(cls: type, code: Code, secrets: Iterable[Any]) -> None:
    """Raise `InvalidClass` if the code contains the text of one of the secrets that it omits."""
    for secret in secrets:
        text = secret.get_secret_value()
        if isinstance(text, str) and any(_new_credentials({"secret": text}, _pickles_of(code), [])):
            survey = survey_of(cls)
            if not _is_written_in([*survey.classes, *survey.functions], text):
                raise InvalidClass(
                    f"a global, class attribute or default of the code {_STORED}: it was built "
                    "from get_secret_value(). Build it in the method that needs it"
                )


def refuse_secret_migrations(
    functions: Collection[Any], variables: Mapping[str, str], added: bytes, stored: bytes
) -> None:
    """Raise `InvalidClass` if the `added` pickles of migrations have a secret that is new."""
    for function in functions:
        for secret in secrets_in(function):
            if are_stored([secret], added) and not are_stored([secret], stored):
                raise secret_error([function])
    for name, _ in _new_credentials(variables, [added], [stored]):
        if not _is_written_in(functions, variables[name]):
            raise InvalidClass(
                f"a global or default of a migration contains {_FROM_ENV_FILE.format(name)}. Read "
                "it in the migration, or deploy with source=True"
            )


def _new_credentials(
    variables: Mapping[str, str], pickles: list[bytes], stored: list[bytes]
) -> Iterator[tuple[str, bytes]]:
    """Yield the name and value of each credential that is in `pickles` and not in `stored`."""
    for name, text in variables.items():
        value = text.encode(errors="surrogatepass")
        if _CREDENTIAL.match(f"{name}={text}") and any(value in each for each in pickles):
            if not any(value in each for each in stored):
                yield name, value


def _pickles_of(code: Code) -> list[bytes]:
    others = (each for _, _, each in (*code["companions"], *code.get("related", ())))
    return [code["arguments"], code["code"], *others]


def _is_written_in(owners: Iterable[Any], text: str) -> bool:
    """Return whether the modules of these classes or functions spell out `text`.

    It is then an ordinary name or a default, which a deployment from source would store too.
    """
    for module in {getattr(owner, "__module__", "") for owner in owners}:
        with suppress(KeyError, OSError, TypeError):  # no source
            if text in inspect.getsource(sys.modules[module]):
                return True
    return False


def refuse_secret_arguments(
    args: Sequence[Any], kwargs: Mapping[str, Any], stored: bytes = b""
) -> None:
    """Raise `InvalidArguments` for a secret that the `stored` arguments do not already have."""
    named = {f"args[{index}]": value for index, value in enumerate(args)}
    named.update((f"kwargs[{name!r}]", value) for name, value in kwargs.items())
    for name, value in named.items():
        if not are_stored(secrets_in(value, follows_code=False), stored):
            raise InvalidArguments(
                f"`{name}` {_STORED}. Read it from the environment in the method that needs it"
            )


def secret_error(roots: list[Any]) -> InvalidClass:
    """Return the error for classes or functions whose pickle has a secret."""
    owners = _pickled_with(roots, follows_code=True)
    names = (
        name
        for owner in owners
        for value, name in _variables_of(owner)
        if not isinstance(value, _CODE) and secrets_in(value, follows_code=False)
    )
    return InvalidClass(
        f"{next(names, 'the code')} {_STORED}. Read it from the environment in the function that "
        "needs it, or deploy with source=True"
    )


def pickled_classes(cls: type, code: Code) -> list[type]:
    """Return the classes whose pickles are in `code`."""
    classes = [cls]
    for module, name, _ in code["companions"] + code["related"]:
        with suppress(KeyError, AttributeError):  # the class was defined in a function
            classes.append(attrgetter(name)(sys.modules[module]))
    return classes


def secrets_in(value: Any, *, follows_code: bool = True) -> list[Any]:
    """Return the secrets in a value's pickle."""
    if not secret_types():
        return []
    return list(filter(is_secret, _pickled_with(value, follows_code=follows_code)))


def are_stored(secrets: Iterable[Any], pickles: bytes) -> bool:
    """Return whether the pickles contain all of these secrets.

    Only strings and bytes are compared. For another value, any secret in the pickles counts.
    """
    for secret in secrets:
        value = secret.get_secret_value()
        if isinstance(value, str):
            value = value.encode(errors="surrogatepass")
        if b"_secret_value" not in pickles or (isinstance(value, bytes) and value not in pickles):
            return False
    return True


def _variables_of(owner: Any) -> Iterator[tuple[Any, str]]:
    """Yield the value and name of each variable pickled with a module, class or function."""
    if isinstance(owner, ModuleType) and is_user_module(owner.__name__):
        yield from _globals(
            vars(owner), [name for name in vars(owner).copy() if name != "__builtins__"]
        )
    elif not isinstance(owner, type | FunctionType) or not _has_its_code_pickled(owner):
        return
    elif isinstance(owner, type):
        for name, value in vars(owner).copy().items():
            if name.startswith("__"):  # libraries keep a class's fields in several dunders
                yield value, f"a default in the class `{owner.__qualname__}`"
            else:
                yield value, f"the class attribute `{owner.__qualname__}.{name}`"
    else:
        yield from _globals(owner.__globals__, global_names(owner.__code__))
        around = {name: cell_content(cell) for name, cell in closure_of(owner).items()}
        for name, value in (around | defaults_of(owner) | vars(owner)).items():
            yield value, f"the variable `{name}` of `{owner.__qualname__}`"


def _has_its_code_pickled(owner: type | FunctionType) -> bool:
    return is_user_module(owner.__module__) or "<" in owner.__qualname__


def _globals(scope: Mapping[str, Any], names: Iterable[str]) -> Iterator[tuple[Any, str]]:
    for name in names:
        yield scope.get(name), f"global `{name}` of module `{scope.get('__name__')}`"


def _pickled_with(value: Any, *, follows_code: bool) -> list[Any]:
    """Return the objects in a value's pickle, other than plain built-in values."""
    found = []

    def reduce(part: Any) -> tuple[Any, ...] | None:
        if (reduced := reduce_deployed(part)) is not None:
            return reduced  # only its name is stored
        found.append(part)
        if not follows_code and isinstance(part, _CODE) and part is not tuple:
            return tuple, ()
        return None

    with suppress(Exception):  # pickling errors are reported by the deployment
        pack_with_code(value, reduce)
    return found
