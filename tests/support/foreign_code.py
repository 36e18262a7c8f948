"""Pickles that look as if another Python version had written them."""

import pickle

from paxos_ray.machines.user_code.stored_code import load_code


def without_text(python):
    """Return the pickle of a code object from this version that has no source text."""

    class Code:
        def __reduce__(self):
            return load_code, ("lost", "", (), python, b"not this Python's bytecode")

    return pickle.dumps(Code(), 5)
