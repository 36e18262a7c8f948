"""Delivers each slot's messages from the store to their actors, in order and once each.

The store numbers a slot's messages and publishes an event for each one. The event includes the
message if it is small. `Slot.cursor` is the number up to which the host has received the messages.
An event that carries the very next message is used directly, which saves a read. However, events
can be lost, duplicated or late. Any other report of a higher number therefore only raises
`Slot.needed`, and the host reads pages of messages until the cursor catches up.

The slot admits no calls in the meantime. A caller names its latest message in every request, so its
calls never overtake its messages.
"""

from collections.abc import Callable
from functools import partial

from paxos_ray.durable.data.effects import FiredTimer
from paxos_ray.durable.data.protocol import BARRIER
from paxos_ray.durable.host.slots import Blame, Slot, Turn
from paxos_ray.durable.host.turns.turn_results import TurnKind
from paxos_ray.durable.host.turns.turns import Turns
from paxos_ray.machines.actors.schema.answers import MailPage
from paxos_ray.machines.actors.schema.rows import KEYED_MARK, NO_CALLER, Mail, checksum_of_mail
from paxos_ray.machines.actors.schema.run_rows import FOR_RUNS, SIGNAL_RUN


class SlotMail:
    """Converts messages into `turns`. `after_page` is called with the slot after each page."""

    def __init__(self, turns: Turns, after_page: Callable[[Slot], None]) -> None:
        self._turns = turns
        self._store = turns.store
        self._after_page = after_page

    def on_published(self, slot: Slot, number: int, mail: Mail | None) -> None:
        """Handle the event for the message with this number. `mail` is None for a large message."""
        # Below `needed`, this could be a message that a previous owner already handled.
        is_next = number == slot.cursor + 1 and slot.cursor >= slot.needed
        if is_next and mail is not None:
            self._take_message(slot, number, mail)
        else:
            self.read_until(slot, number)

    def read_until(self, slot: Slot, number: int) -> None:
        """Read the slot's messages up to this number, unless they have arrived."""
        if number > slot.cursor:
            slot.needed = max(slot.needed, number)
            if not slot.fetching:
                slot.fetching = True
                then = partial(self._on_page, slot, slot.needed)
                self._store.load_mail(slot, slot.cursor, then)

    def _on_page(self, slot: Slot, needed: int, page: MailPage) -> None:
        """Handle a page. `needed` is the slot's `needed` value when the page was requested."""
        slot.fetching = False
        self._verify_page(slot, page)
        for number, mail in page.messages.items():
            self._take_message(slot, number, mail)
        if page.last_message is not None:  # this is the last page
            slot.cursor = page.last_message  # any missing numbers were already handled
            # A caller may know a higher number from a retired group with the same name. That
            # message will never arrive, so stop waiting, unless `needed` rose after this read.
            if slot.needed == needed:
                slot.needed = min(needed, page.last_message)
        self.read_until(slot, slot.needed)
        self._after_page(slot)

    def _verify_page(self, slot: Slot, page: MailPage) -> None:
        """Ask all replicas to verify the number of messages: rule "checked states"."""
        messages = page.messages.values()
        last = max(page.messages) if page.last_message is None else page.last_message
        signals = [mail.method for mail in messages].count(SIGNAL_RUN)
        size = sum([len(mail.payload) for mail in messages])
        read = "mail", slot.cursor, last, signals
        self._store.note_read(slot, read, len(messages) - signals, size)

    def _take_message(self, slot: Slot, number: int, mail: Mail) -> None:
        turns = self._turns
        slot.cursor = number
        # `SlotReads` explains why it is enough to check the latest and the keyed messages.
        slot.unchecked_mail = number, mail
        if KEYED_MARK in mail.id:
            self._store.note_read(slot, ("message", number), checksum_of_mail(mail))
        turn = Turn(
            TurnKind.RUN_MESSAGE if mail.method in FOR_RUNS else TurnKind.MESSAGE,
            turns.cache.get(slot, mail.key, turns.now),
            number,
            mail.method,
            mail.payload,
            message_id=mail.id,
            attempts=mail.attempts,
            timer=FiredTimer(mail.timer_id, mail.timer_name) if mail.timer_id else None,
        )
        has_lost_host = number <= slot.last_at_crash
        suspicious = number <= slot.suspicious_until or (NO_CALLER, number) in slot.starts
        if has_lost_host or suspicious:
            turn.blame = Blame(has_lost_host, suspicious)
        # A message with this method is a placeholder, which joins the queue, or a kept call.
        belongs_in_queue = mail.method != BARRIER or turns.placeholders.take(turn)
        if belongs_in_queue:
            turns.enqueue(turn)
