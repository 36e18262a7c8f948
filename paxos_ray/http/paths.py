"""The path of a request as its client has sent it, and the prefix that a proxy may have removed."""

from urllib.parse import quote, unquote

from starlette.types import Scope


def escaped(segment: str) -> str:
    """A string as one segment of a path. `unquote` is the inverse."""
    return segment.replace("%", "%25").replace("/", "%2F").replace("\n", "%0A")


def escaped_path(scope: Scope) -> str:
    """The path of a request below its `root_path`, with each segment `escaped`. A server decodes
    the whole path, so only the raw one tells a slash in a key from one between two segments."""
    path: str = scope["path"]
    root = scope.get("root_path", "")
    if path.startswith(f"{root}/"):  # a server or a mount puts it there, but FastAPI does not
        path = path.removeprefix(root)
    raw, _, _ = (scope.get("raw_path") or b"").partition(b"?")
    tail = ""
    for segment in map(unquote, reversed(raw.split(b"/"))):
        if not path.endswith(f"/{segment}"):  # middleware may have changed the prefix
            break
        path = path.removesuffix(f"/{segment}")
        tail = f"/{escaped(segment)}{tail}"
    return path.replace("%", "%25") + tail


def escaped_scope(scope: Scope) -> Scope:
    """The scope against which a route matches the `escaped_path`."""
    return {**scope, "path": escaped_path(scope), "root_path": ""}


def url_of_run(start: Scope, id: str) -> str:
    """The path at which the client of the request `start` finds its run."""
    root = quote(start.get("root_path", "").rstrip("/"), safe="/%:")
    actor, _, _ = escaped_path(start).rpartition("/")
    return root + quote(f"{actor}/runs/{escaped(id)}", safe="/%")
