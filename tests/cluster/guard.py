"""`python -m tests.cluster.guard PID`: wait for that process to exit, then clean up after it."""

import select
import sys

from tests.support.pidfd import pidfd_open


def main() -> None:
    """Wait for the owner to exit. The cleanup module is imported only when it is needed."""
    try:
        owner = pidfd_open(int(sys.argv[1]))
    except ProcessLookupError:
        pass
    else:
        select.select([owner], [], [])
    from tests.cluster.nodes import sweep

    sweep()


if __name__ == "__main__":
    main()
