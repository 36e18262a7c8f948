"""Bugs in the handling of items that bypass the log."""

import pytest

from paxos_ray.durable.host.store_client import StoreClient
from paxos_ray.durable.host.turns.packing import Packer
from paxos_ray.machines.actors.methods.commit_methods import CommitMethods
from paxos_ray.machines.actors.turns.items import ActorItems, ActorPacks
from tests.core.harness import plant
from tests.mutants.mutant import mutant
from tests.simulator.workloads.actor_collections import ITEMS
from tests.simulator.workloads.actor_ledger import STATE
from tests.simulator.workloads.pack_schedule import PackSchedule


def packs(seed: int) -> str | None:
    """Run the seed's schedule with packed items."""
    return PackSchedule(seed).run().failure


@mutant(ITEMS, run=packs)
def pack_without_a_loan_accepted(patch: pytest.MonkeyPatch) -> None:
    """Lent packs: the store accepts pointers into a pack whose loan has ended."""
    patch.setattr(CommitMethods, "_refuse_missing_packs", lambda *_: None)


@mutant(ITEMS, run=packs)
def pack_freed_with_its_first_item(patch: pytest.MonkeyPatch) -> None:
    """A pack is freed as soon as one of its items is replaced."""
    plant(patch, ActorPacks, "release", "use.live > length", "False")


@mutant(ITEMS, run=packs)
def packed_items_in_use_sent_as_drafts(patch: pytest.MonkeyPatch) -> None:
    """Pointers to new values of existing items are committed ahead of their turn."""
    plant(patch, Packer, "pack", "each.unused_from", "''")


@mutant(ITEMS, run=packs)
def packed_drafts_outlive_their_epoch(patch: pytest.MonkeyPatch) -> None:
    """The store does not note that a pack's pointers are drafts."""
    plant(patch, ActorItems, "apply", "min(self._drafts.get(name, END), row.keys[0])", "END")


@mutant(ITEMS, STATE, run=packs)
def replaced_item_moved(patch: pytest.MonkeyPatch) -> None:
    """Items are moved out of a sparse pack without waiting for the commits that replace them."""
    plant(patch, StoreClient, "load_survivors", "actor.after_commits(", "(lambda f: f())(")
