"""An application knows its own version where it is not installed."""

import json
import subprocess
import sys

import pytest

from paxos_ray import Source
from paxos_ray.durable.source.folders import unpacked
from paxos_ray.durable.source.selection import select_files
from paxos_ray.durable.source.startup import sitecustomize
from tests.durable.source.pinned import orders, result_after_release

INIT = "from importlib.metadata import version\n__version__ = version({})"
METADATA = "Metadata-Version: 2.1\nName: {}\nVersion: {}\n"
INFO = "web_shop-0.dist-info"
DEPLOYED = "web_shop.dist-info"


def installed(version, name="'Web-Shop'"):
    return {
        "shop/__init__.py": INIT.format(name),
        f"{INFO}/METADATA": METADATA.format("Web.Shop", version),
        f"{INFO}/RECORD": "shop/__init__.py,,\n",
    }


def metadata(project, files, **options):
    contents = select_files(project.release(orders() | files).Order, Source(**options)).contents
    return {name: content.decode() for name, content in contents.items() if "-info/" in name}


@pytest.mark.parametrize("name", ["'shop'", "__name__", "__package__"])
def test_a_pinned_run_sees_its_own_version(island, project, without_trial, name):
    def release(version):
        metadata = METADATA.format("shop", version)
        return {"shop/__init__.py": INIT.format(name), "shop-0.dist-info/METADATA": metadata}

    top = "import shop\nfrom importlib.metadata import version"
    first = orders(top, "shop.__version__, version('shop'), version('pytest')") | release("1.0")
    found = result_after_release(island, project, first, release("2.0"))
    assert found == ("1.0", "1.0", pytest.__version__)


@pytest.mark.parametrize("mark", ["RECORD", "top_level.txt", "direct_url.json"])
def test_the_distribution_is_found_however_it_was_installed(project, mark):
    link = {"url": project.folder.as_uri(), "dir_info": {"editable": True}}
    marks = {"top_level.txt": "shop\n", "direct_url.json": json.dumps(link)}
    files = installed("1.0")
    record = files.pop(f"{INFO}/RECORD")
    assert metadata(project, files | {f"{INFO}/{mark}": marks.get(mark, record)}) == {
        f"{DEPLOYED}/METADATA": METADATA.format("Web.Shop", "1.0"),
        f"{DEPLOYED}/top_level.txt": "shop\n",
    }


@pytest.mark.parametrize(
    "link",
    [
        '{{"url": "{}", "dir_info": {{}}}}',
        '{{"url": "{}-other", "dir_info": {{"editable": true}}}}',
        "[1",
        "[]",
    ],
)
def test_other_distributions_stay_behind(project, link):
    others = {
        "other-0.dist-info/METADATA": METADATA.format("other", "3"),
        "other-0.dist-info/RECORD": "shop/other.py,,\n",
        "other-0.dist-info/top_level.txt": "shop\n",
        "other-0.dist-info/direct_url.json": link.format(project.folder.as_uri()),
        "broken-0.dist-info/RECORD": "shop/__init__.py,,\n",
    }
    assert {name.split("/")[0] for name in metadata(project, installed("1") | others)} == {DEPLOYED}


def test_the_readme_and_the_addresses_of_requirements_stay_behind(project):
    files = installed("1.0")
    kept = files[f"{INFO}/METADATA"] + "Summary: Süßes\nLicense: a\n  b\nRequires-Dist: httpx\n"
    files[f"{INFO}/METADATA"] = f"{kept}Requires-Dist: a @ https://token@host/a\n\nThe readme\n"
    files[f"{INFO}/entry_points.txt"] = "[payments]\ncard = shop.orders:work\n"
    found = metadata(project, files)
    assert found[f"{DEPLOYED}/METADATA"] == kept
    assert found[f"{DEPLOYED}/entry_points.txt"] == files[f"{INFO}/entry_points.txt"]


def test_metadata_is_only_deployed_if_it_is_read_and_not_excluded(project):
    assert not metadata(project, installed("1.0") | {"shop/__init__.py": "metadata = 1"})
    assert not metadata(project, installed("1.0"), exclude="*.dist-info")
    assert metadata(project, {"shop/__init__.py": "from importlib import util, metadata"})


def test_a_child_process_imports_the_deployed_version_and_not_the_one_in_its_directory(project):
    files = select_files(project.release(orders() | installed("1.0")).Order, Source())
    folder = unpacked(files.digest, lambda: files)
    project.write(installed("2.0"))
    variables = {
        "PYTHONPATH": sitecustomize.OWN_FOLDER,
        sitecustomize.FOLDER_VARIABLE: str(folder.path),
        sitecustomize.PACKAGES_VARIABLE: "shop",
    }
    command = sys.executable, "-c", "from importlib.metadata import *; print(version('web-shop'))"
    assert subprocess.check_output(command, env=variables, cwd=project.folder) == b"1.0\n"
