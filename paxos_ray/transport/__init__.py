"""The transport between clients and islands of Ray actors."""

from ray import cloudpickle

from paxos_ray.machines.pickling import by_value

# Ray sends tasks their classes with its own cloudpickle. An island's answers must use the same one:
# otherwise a task could not catch exceptions of its own module, as their classes would differ.
by_value.use(cloudpickle)
