"""Validates the methods that workflows specify as `on_failure`."""

from collections.abc import Mapping
from types import FunctionType

from paxos_ray.machines.classes.decorators import failure_handler, is_query
from paxos_ray.machines.errors import InvalidClass
from paxos_ray.machines.pickling.annotations import signature_of


def checked_handlers(cls: str, functions: Mapping[str, FunctionType]) -> dict[str, str]:
    """Return the failure handlers of the class named `cls`, by workflow.

    Raises `InvalidClass`.
    """
    named = {name: failure_handler(function) for name, function in functions.items()}
    handlers = {workflow: handler for workflow, handler in named.items() if handler}
    for workflow, handler in handlers.items():
        subject = f"{cls}.{workflow} has on_failure={handler!r}"
        if handler not in functions:
            raise InvalidClass(f"{subject}, but the methods of {cls} are {', '.join(functions)}")
        if is_query(functions[handler]):
            raise InvalidClass(f"{subject}, which is a query and cannot receive messages")
        try:
            signature_of(functions[handler]).bind("self", "run", "error")
        except TypeError:
            raise InvalidClass(
                f"{subject}, which must take the run and its error: def {handler}(self, run, error)"
            ) from None
        if _is_in_cycle(handlers, workflow):
            raise InvalidClass(
                f"{subject}, which leads back to {workflow}, so each failure could cause another. "
                "Remove on_failure from the last handler"
            )
    return handlers


def _is_in_cycle(handlers: Mapping[str, str], workflow: str) -> bool:
    method = workflow
    for _ in handlers:
        method = handlers.get(method, "")
        if method == workflow:
            return True
    return False
