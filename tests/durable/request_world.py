"""The request numbers that `drawn_requests` shares with all releases of `request_program`."""

broken: set[int] = set()
"""The requests whose step raises."""

quoted: set[int] = set()
answered: set[int] = set()
"""The requests whose step ran, and those that the method answered, even without a commit."""


def reset() -> None:
    for numbers in (broken, quoted, answered):
        numbers.clear()
