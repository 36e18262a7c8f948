"""Tells whether a deployment's code and migrations can run on this Python version."""

from paxos_ray.durable.code.text_loading import TextMigration
from paxos_ray.durable.data.deployment_fields import ANY_PYTHON, Code, Migration
from paxos_ray.machines.pickling.missing_code import missing_functions
from paxos_ray.machines.pickling.stored_code import PYTHON


def can_run(code: Code) -> bool:
    """Return whether a deployment is from this Python or from source, or has all its text."""
    return code["python"] == PYTHON or not missing_functions(code["code"])


def can_run_migration(migration: Migration) -> bool:
    """Return whether a migration is from this Python, or has all its text."""
    if migration.python in (PYTHON, ANY_PYTHON):
        return True
    text = TextMigration.parse(migration.packed)
    return not missing_functions(migration.packed if text is None else text.pickled)
