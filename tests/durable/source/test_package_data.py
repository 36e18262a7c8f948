"""A library that finds data by the name of a package gives a pinned run its own."""

import pytest

from tests.durable.source.pinned import orders, result_after_release

pytestmark = pytest.mark.usefixtures("without_trial")

TOP = """
import flask, importlib.resources, importlib.util, jinja2, pathlib, pkgutil, starlette.staticfiles
early = jinja2.Environment(loader=jinja2.PackageLoader("shop"))
def below(folder):
    return pathlib.Path(folder, "templates/mail.txt").read_text()
"""


def templates(price):
    return {"shop/templates/mail.txt": str(price), "shop/mail/templates/mail.txt": str(price)}


@pytest.mark.parametrize(
    "read",
    [
        "early.get_template('mail.txt').render()",
        "jinja2.PackageLoader('shop.mail').get_source(early, 'mail.txt')[0]",
        "below(importlib.util.find_spec('shop').submodule_search_locations[0])",
        "below(importlib.util.find_spec('.mail', 'shop').submodule_search_locations[0])",
        "below(importlib.util.find_spec(name='shop.mail').submodule_search_locations[0])",
        "below(importlib.resources.files('shop.mail'))",
        "pkgutil.get_data(package='shop', resource='templates/mail.txt').decode()",
        "below(flask.Flask('shop').root_path)",
        "below(flask.Blueprint('mail', 'shop.mail').root_path)",
        "below(starlette.staticfiles.StaticFiles(packages=[('shop', '.')]).all_directories[0])",
    ],
)
def test_a_pinned_run_reads_its_own_template(island, project, read):
    first = orders(TOP, read) | templates(100) | {"shop/mail/__init__.py": ""}
    assert result_after_release(island, project, first, templates(250)) == "100"
