"""Runs that hold rows of Django through a release. Django can be set up only once in a process, so
this is a program. It takes an empty folder, and prints its results as JSON."""

import json
import logging.handlers
import sys
from pathlib import Path

from paxos_ray import check_runs, testing
from tests.durable.source.projects import Project
from tests.libraries.row_shops import PLACES, Shop, read


def main(folder: str) -> None:
    project = Project(Path(folder, "project"))
    project.folder.mkdir()
    sys.path.insert(0, str(project.folder))
    log = logging.handlers.BufferingHandler(1_000)
    logging.getLogger("paxos_ray").addHandler(log)

    def warnings() -> list[str]:
        texts = [record.getMessage() for record in log.buffer]
        log.flush()
        return texts

    with testing.island() as island:
        shop = Shop(island, project, "django")
        shop.deploy(shop.write("old = models.TextField()"))
        runs = [shop.hold(place) for place in PLACES]
        unsaved = shop.hold("unsaved")
        results: dict[str, object] = {"before": warnings()}
        shop.sql("alter table invoice drop column old")
        shop.sql("alter table invoice add column new default 'migrated'")
        cls = shop.write("new = models.TextField(default='net')")
        results["has_passed"] = check_runs(shop.orders, cls, source=True).has_passed
        results["check"] = warnings()
        shop.deploy(cls)
        results["saved"] = [read(run, "step") for run in runs]
        results["unsaved"] = read(unsaved, "method")
        results["table"] = shop.sql("select cents, new from invoice")
    json.dump(results, sys.stdout)


if __name__ == "__main__":
    main(sys.argv[1])
