"""Writes `source-pickles-1`: a migration and values of an application that has source."""

import sys
from importlib import import_module
from pathlib import Path

from paxos_ray.durable.code.text_packing import TextPacker
from paxos_ray.machines.user_code.applications import Application
from paxos_ray.machines.user_code.by_value import Catalogue, pack
from tests.released.paths import run_neutrally

FOLDER = Path(__file__).parent / "source-pickles-1"


def main() -> None:
    sys.path.append(str(FOLDER))
    boutique = import_module("boutique")
    packer = TextPacker(["boutique"])
    (FOLDER / "migration").write_bytes(packer.pack(boutique.add_labels))
    (FOLDER / "digest").write_text(packer.digest(boutique.add_labels))
    catalogue = Catalogue({}, Application(["boutique"]))
    (FOLDER / "values").write_bytes(pack(boutique.values(3), catalogue))
    (FOLDER / "generated").write_bytes(pack(boutique.generated(), catalogue))
    (FOLDER / "derived").write_bytes(pack(boutique.derived(), catalogue))


if __name__ == "__main__":
    run_neutrally(main)
