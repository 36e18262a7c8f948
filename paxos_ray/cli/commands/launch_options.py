"""Options for starting an island, shared by `launch`, `restore` and `http`."""

import json
import re
from datetime import timedelta
from fractions import Fraction
from typing import Annotated, Any, Literal, NamedTuple

import typer

from paxos_ray.cli.options import ClusterAddress, Json, Record, Timeout

Create = Annotated[
    bool | None,
    typer.Option(
        "--create/--no-create",
        show_default=False,
        help="Create an empty island if no stored one is found. Use --no-create in production, "
        "where the nodes or the volume holding its files may not be available yet. With neither "
        "option, one is created unless this cluster had the island and its files have vanished.",
    ),
]

LabelSelector = Annotated[
    list[str] | None,
    typer.Option(
        "--label-selector",
        metavar="LABEL=VALUE",
        help="Run the island only on nodes with this label. As in Ray, VALUE can also be '!a', "
        "'in(a,b)' or '!in(a,b)'. Repeat the option for several labels, or pass a JSON object.",
    ),
]

EncryptTo = Annotated[
    list[str] | None,
    typer.Option(
        "--encrypt-to",
        metavar="PUBLIC_KEY",
        help="Encrypt backups and archives to this age public key. Repeatable.",
    ),
]


class ArchiveOptions(NamedTuple):
    """The options for an island's archive and encryption. See `registration.expanded`."""

    archive: Annotated[
        str | None,
        typer.Option(
            "--archive",
            metavar="URL",
            help="Continuously write the log and state to this directory for point-in-time "
            "recovery. Must be a URL or a path that all nodes share.",
        ),
    ] = None
    no_archive: Annotated[
        bool, typer.Option("--no-archive", help="Start a stored island without its archive.")
    ] = False
    keep: Annotated[
        float | None,
        typer.Option(
            "--keep",
            min=0.001,
            metavar="DAYS",
            help="The retention period of the archive. Defaults to a stored island's last value, "
            "or 7.",
        ),
    ] = None
    encrypt_to: EncryptTo = None
    no_encrypt: Annotated[
        bool,
        typer.Option(
            "--no-encrypt",
            help="Stop encrypting. By default, a stored or restored island keeps its public keys.",
        ),
    ] = False

    def arguments(self) -> dict[str, Any]:
        """Return the keyword arguments for `launch` or `embed`. Raises `typer.BadParameter`."""
        return {
            "archive": _unless_off(self.archive, "--archive", self.no_archive, "--no-archive"),
            "encrypt_to": _unless_off(
                self.encrypt_to or None, "--encrypt-to", self.no_encrypt, "--no-encrypt"
            ),
            "keep": None if self.keep is None else timedelta(days=self.keep),
        }


def _unless_off[T](value: T, option: str, is_off: bool, off_option: str) -> T | Literal[False]:
    if is_off and value is not None:
        raise typer.BadParameter(f"it contradicts {option}", param_hint=off_option)
    return False if is_off else value


class LaunchOptions(NamedTuple):
    """The options shared by `launch` and `restore`. See `registration.expanded`."""

    citizens: Annotated[
        int,
        typer.Option(
            "--citizens", "-n", min=1, metavar="NUMBER", help="The number of citizens (replicas)."
        ),
    ] = 3
    record: Record = None
    storage_sync: Annotated[
        bool,
        typer.Option(
            "--storage-sync/--no-storage-sync",
            help="Acknowledge a write only after it is synced to disk. Otherwise, the island "
            "survives process crashes but may not survive a power failure.",
        ),
    ] = True
    storage_shared: Annotated[
        bool,
        typer.Option(
            "--storage-shared", help="Allow a directory on a server that all nodes share."
        ),
    ] = False
    address: ClusterAddress = None
    timeout: Timeout = 120.0
    as_json: Json = False
    lines: Annotated[
        bool,
        typer.Option(
            "--lines/--no-lines",
            help="Use direct connections between processes. Without them, all calls go through "
            "Ray and take several times as long.",
        ),
    ] = True
    ports: Annotated[
        str | None,
        typer.Option(
            "--ports", metavar="FIRST-LAST", help="The port range for direct connections."
        ),
    ] = None
    quota: Annotated[
        str | None,
        typer.Option(
            "--quota",
            metavar="SIZE",
            help="Reject growth once the state reaches this size, such as 500MB or 2GiB.",
        ),
    ] = None
    label_selector: LabelSelector = None

    def arguments(self) -> dict[str, Any]:
        """Return the keyword arguments for `paxos_ray.launch`. Raises `typer.BadParameter`."""
        return {
            "record": self.record,
            "quota_bytes": parse_size(self.quota),
            "label_selector": parse_selector(self.label_selector),
            "storage_sync": self.storage_sync,
            "storage_shared": self.storage_shared,
            "timeout_s": self.timeout,
            **_line_arguments(self.lines, self.ports),
        }


def parse_selector(texts: list[str] | None) -> dict[str, str] | None:
    """Parse the options into a `label_selector` argument. Raises `typer.BadParameter`."""
    if not texts:
        return None
    selector: dict[str, str] = {}
    for text in map(str.strip, texts):
        # Also accept != and ==, as Kubernetes does.
        pair = re.fullmatch(r"(?P<name>[^!={]*?) *(?P<negation>!?)==? *(?P<value>.*)", text)
        try:
            given = {pair["name"]: pair["negation"] + pair["value"]} if pair else json.loads(text)
        except ValueError:
            given = None
        if not isinstance(given, dict):
            message = f"{text!r} is neither LABEL=VALUE, such as pool=island, nor a JSON object"
            raise typer.BadParameter(message, param_hint="--label-selector")
        for repeated in sorted(selector.keys() & given.keys()):
            message = f"{repeated} is given twice: for several values, write '{repeated}=in(a,b)'"
            raise typer.BadParameter(message, param_hint="--label-selector")
        selector |= given
    return selector


def _line_arguments(lines: bool, ports: str | None) -> dict[str, Any]:
    """Return the line arguments for `paxos_ray.launch`. Raises `typer.BadParameter`."""
    if ports is None:
        return {"lines": lines}
    found = re.fullmatch(r"(\d{1,5}) *[-–:] *(\d{1,5})", ports.strip())
    if found is None or not 1 <= int(found[1]) <= int(found[2]) <= 65_535:
        message = f"{ports!r} is not a range of ports such as 20000-20100"
        raise typer.BadParameter(message, param_hint="--ports")
    return {"lines": lines, "ports": (int(found[1]), int(found[2]))}


def parse_size(text: str | None) -> int | None:
    """Parse a size such as `1.5GB` into bytes, passing None through.

    Raises `typer.BadParameter` if the size is invalid.
    """
    if text is None:
        return None
    if found := re.fullmatch(
        r"(\d{1,18}(?:\.\d{1,9})?) *(?:([kmgt])(i?))?b?", text.strip().lower()
    ):
        number, prefix, binary = found.groups()
        unit = (1024 if binary else 1000) ** " kmgt".index(prefix or " ")
        if size := int(Fraction(number) * unit):
            return size
    raise typer.BadParameter(f"{text!r} is not a size above 0, such as 500MB or 2GiB")
