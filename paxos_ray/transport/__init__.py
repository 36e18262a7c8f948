"""The transport between clients and islands of Ray actors."""

from paxos_ray.transport.ray_internals import share_cloudpickle

share_cloudpickle()
