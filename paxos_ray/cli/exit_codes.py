"""The exit codes shared by all commands."""

from enum import IntEnum


class Exit(IntEnum):
    """The exit codes and their meanings. Typer also exits with 2 on a usage error."""

    meaning: str

    def __new__(cls, code: int, meaning: str) -> Exit:
        """Create a member from a code and its meaning."""
        member = int.__new__(cls, code)
        member._value_, member.meaning = code, meaning
        return member

    OK = 0, "success"
    WRONG = 1, "a check failed"
    USAGE = 2, "usage error; nothing was done"
    NO_CLUSTER = 3, "no Ray cluster or directory, or several clusters"
    REFUSED = 4, "rejected; see the error message"
    TIMEOUT = 5, "timed out"
    BROKEN = 6, "failed, e.g. output could not be written"
    INTERRUPTED = 130, "interrupted by Ctrl-C"
    UNREAD = 141, "the output pipe was closed"
    TERMINATED = 143, "terminated by SIGTERM"


_ON_RAY = {Exit.NO_CLUSTER, Exit.REFUSED, Exit.TIMEOUT}
_ALWAYS = {*Exit} - _ON_RAY - {Exit.WRONG}


def exit_codes(*, on_ray: bool = True, **own: str) -> str:
    """Format a command's exit codes for the end of its help page.

    Args:
        on_ray: Whether the command uses a Ray cluster.
        **own: Command-specific meanings, keyed by lowercase code name, such as
            `wrong="a count is wrong"`.
    """
    meanings = {Exit[name.upper()]: meaning for name, meaning in own.items()}
    codes = sorted({*_ALWAYS, *meanings, *(_ON_RAY if on_ray else ())})
    lines = [f"  {code:<3}  {meanings.get(code, code.meaning)}" for code in codes]
    return "\b\n" + "\n".join(["Exit codes:", *lines])  # \b keeps the line breaks


class CommandError(Exception):
    """A command failure, with a message, an exit code, and extra lines in `more`."""

    def __init__(self, message: str, code: Exit, *more: str) -> None:
        super().__init__("\n".join([message, *more]))
        self.code, self.lines = code, (message, *more)
