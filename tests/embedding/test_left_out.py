import re

from tests.support import embedded


def test_the_list_of_tests_to_leave_out_has_no_stale_entry():
    for entry, reason in embedded.listed().items():
        file, _, test = entry.partition("::")
        source = (embedded.TESTS / file).read_text()
        assert reason and (not test or re.search(rf"def {test.partition('[')[0]}\(", source)), entry
