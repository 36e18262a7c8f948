"""Workflows: methods of durable actors that go on at the step where they stopped.

A run's journal has all that has reached its method from outside. After a crash, the method runs
again from its first line, and gets the same entries. These rules make that a continuation:

- *Journal order.* Entries reach the method one at a time, in the journal's order. So a race has the
  same winner.
- *Commit before step.* A step begins only after the commit of the activation that has asked for it.
- *Resumed steps.* While steps are under way, the store knows it, and the slot's next owner begins
  them again.
- *Messages sent once.* A message leaves with the commit of its activation, and a replay does not
  repeat it.
- *Recorded signals.* Signals and cancellations are entries. A signal that comes early waits.
- *Step identity.* A step is known by its name, its plain arguments, and how often these have
  occurred.

These rules hold where something ends while another thing depends on it:

- *Signals accounted for.* A signal is received, passed on to a continuation, or reported as unread.
- *Late outcomes.* An attempt that has begun is followed to its end, and a retry uses its result.
- *Cleanup waits.* After a cancellation or an error, steps wait for the attempts that it has
  stopped.
- *Undo waits.* A step that is marked as an undo waits for all earlier steps and their attempts.
- *Lifetimes.* A step's idempotency keys stay while it can run again, and a run's children while it
  can ask for them.

An *activation* is an ordinary short turn of the actor, in which the method gets new entries.
"""
