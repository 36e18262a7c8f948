"""Builds `paxos-ray` commands that can be pasted into a shell in any directory."""

import os
import shlex
from collections.abc import Sequence

import paxos_ray
from paxos_ray.cli import cluster, folders, gateways, secret


def command_line(command: str, arguments: Sequence[str], options: Sequence[str]) -> str:
    """Return the command, including this process's address and secret file.

    Raises `ValueError` if an argument contains a character that no command line can carry."""
    words = ["paxos-ray"]
    if secret.path is not None:
        words += ["--secret-file", str(secret.path)]
    words += command.split()
    if folders.current is not None:
        options = [*options, "--address", str(folders.current.path)]
    elif gateways.current is not None:
        options = [*options, "--address", gateways.current]
    elif cluster.last_used is not None:
        options = [*options, "--address", paxos_ray.redact_url(cluster.last_used)]
    if any(argument.startswith("-") for argument in arguments):
        words += [*options, "--", *arguments]
    else:
        words += [*arguments, *options]
    return " ".join(map(_quote, words))


def _quote(word: str) -> str:
    if word.isprintable():
        return shlex.quote(word)
    # Keys and IDs can come from untrusted users, and terminals act on pasted control characters.
    if "\0" in word:
        raise ValueError("a command line cannot contain a null character")
    escaped = (
        chr(byte) if bytes([byte]).isalnum() else f"\\x{byte:02x}" for byte in os.fsencode(word)
    )
    return f"$'{''.join(escaped)}'"
