"""The names and the error answers of the router's operations in OpenAPI."""

import re
from functools import partial
from itertools import count
from typing import Any, Final

from fastapi.datastructures import Default
from fastapi.routing import APIRoute

from paxos_ray.http.problems import MEDIA_TYPE, Problem


class _ProblemContent(dict[str, Any]):
    """FastAPI adds the reference to a `model` under the media type of the route's success. Only it
    knows that reference, since the application may have another model of the same name."""

    def setdefault(self, key: str, default: Any = None, /) -> Any:
        """Take each media type for that of problems."""
        return super().setdefault(MEDIA_TYPE, default)


ERRORS: Final[dict[int | str, dict[str, Any]]] = {
    statuses: {"model": Problem, "content": _ProblemContent()} for statuses in ("4XX", "5XX")
}
"""The `responses` of all routes."""


def remove_title(arguments: Any) -> None:
    """Let generators name the type of a method's arguments as FastAPI does, which is unique. They
    prefer its title, which a method of another group may have, too."""
    arguments.__pydantic_config__["json_schema_extra"] = lambda schema: schema.pop("title", None)


class Names:
    """Names the routes of one router, so that an application can make ids of these names."""

    def __init__(self) -> None:
        self._taken: set[str] = set()

    def options(self, kind: str, name: str | None, verb: str) -> dict[str, Any]:
        """The options of `add_api_route` for an action of this `kind` and `name`."""
        title = f"{kind} {name}" if name else kind
        words = f"get {name}" if name and verb == "GET" else title
        first = re.sub(r"\W+", "_", words.replace("*", "any"))
        numbered = (first if number == 1 else f"{first}_{number}" for number in count(1))
        unique = next(each for each in numbered if each not in self._taken)
        self._taken.add(unique)
        return {
            "name": unique,
            "summary": title.replace("_", " ").title(),
            # As a default, it gives way to the application's function.
            "generate_unique_id_function": Default(partial(_default_id, title, verb)),
        }


def _default_id(title: str, verb: str, route: APIRoute) -> str:
    """Generated clients have these ids as the names of their functions, so they must stay."""
    return re.sub(r"\W", "_", f"{title}{route.path_format}_{verb.lower()}")
