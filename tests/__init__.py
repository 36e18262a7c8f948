"""The tests. Importing them changes `HOME`: see `tests.support.home`."""

from tests.support.home import switch_home

switch_home()
