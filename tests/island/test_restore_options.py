"""The types of the options of `restore`."""

from typing import get_type_hints

from paxos_ray.island.launch import LaunchOptions, launch, restore


def test_an_editor_offers_all_options_of_launch_for_restore() -> None:
    options = get_type_hints(launch)
    passed_on = options.keys() - get_type_hints(restore).keys() - {"from_backup", "create"}
    assert get_type_hints(LaunchOptions) == {name: options[name] for name in passed_on}
