"""The home directory for tests and benchmarks.

On startup, a Ray head sends requests to three cloud providers' metadata addresses, even with usage
statistics turned off, unless `~/ray_bootstrap_config.yaml` exists. Importing `tests` or
`benchmarks` therefore points `HOME` at a directory containing this file, for the process and
everything it starts. To run any other command with the same home, use:

    python -m tests COMMAND…
"""

import contextlib
import os
import secrets
import site
import tempfile
from pathlib import Path

BOOTSTRAP_CONFIG = "ray_bootstrap_config.yaml"

_TOOL_FOLDERS = {
    "PYENV_ROOT": ".pyenv",
    "XDG_CACHE_HOME": ".cache",
    "XDG_CONFIG_HOME": ".config",
    "XDG_DATA_HOME": ".local/share",
}
"""The variables that locate pyenv, pip and uv files, with their defaults relative to the home."""


def switch_home() -> None:
    """Set `HOME` to the tests' home directory while keeping tools pointed at the user's own.

    The directory is never deleted, because a Ray node can outlive the process that started it.
    Raises `PermissionError` if it belongs to another user.
    """
    name = f"paxos_ray_home_{os.getuid()}"
    home = Path.home()
    if home.name != name:  # otherwise a parent process already switched
        os.environ.setdefault("PYTHONUSERBASE", site.getuserbase())
        for variable, folder in _TOOL_FOLDERS.items():
            os.environ.setdefault(variable, str(home / folder))
        home = Path(tempfile.gettempdir(), name)
    home.mkdir(mode=0o700, exist_ok=True)
    if home.lstat().st_uid != os.getuid():
        raise PermissionError(f"{home} belongs to another user: set TMPDIR to another directory")
    _create(home / BOOTSTRAP_CONFIG, "{}\n")
    # Clusters that start at the same time would each write a token, and overwrite the others'.
    _create(home / ".ray" / "auth_token", secrets.token_hex(32))
    os.environ.update(HOME=str(home), RAY_USAGE_STATS_ENABLED="0", AWS_EC2_METADATA_DISABLED="true")


def _create(path: Path, text: str) -> None:
    """Create a file atomically, unless it exists."""
    if not path.exists():
        path.parent.mkdir(exist_ok=True)
        with tempfile.NamedTemporaryFile("w", dir=path.parent) as draft:
            draft.write(text)
            draft.flush()
            with contextlib.suppress(FileExistsError):
                os.link(draft.name, path)
