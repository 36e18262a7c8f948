"""The top-level packages that a file imports."""

import pytest

from paxos_ray.durable.source.selection import imported_packages


@pytest.mark.parametrize(
    ("content", "packages"),
    [
        (b"import a.b, unwanted, c\nfrom d.e import f", {"a", "c", "d"}),
        (b"from .a import b\nfrom . import c\n'import a, c'", set()),
        (b"import a\n# import b", {"a"}),
        (b"import a\n# import b\n(", {"a", "b"}),
        (b"import a\n\0", {"a"}),
        (b"# coding: unknown\nimport a", set()),
        (b"import a\n\n\n\xff", set()),
    ],
)
def test_only_statements_count_unless_the_file_cannot_be_parsed(content, packages):
    assert imported_packages(content, lambda name: name != "unwanted") == packages
