"""The objects that `paxos_ray.context()` returns in a workflow and in a step.

Both contexts derive from `ActorContext`, and differ from it for opposite reasons:

- A workflow method is replayed from its journal, so its `RunContext` returns the same values on
  every replay and sends each message only the first time.
- A step may do anything and may run again after a crash, so its `StepContext` adds idempotency keys
  to its calls and lets it save checkpoints. A step is not part of an actor turn, so it has no
  timers.

Public members are for users. Members with a leading underscore serve the host, or implement the
interface for handles that `calling.context_base` declares and documents.
"""
