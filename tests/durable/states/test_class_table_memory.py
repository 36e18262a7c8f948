"""A host's memory for the code that it has loaded."""

import gc
import weakref

import cloudpickle

from paxos_ray.durable.states.class_table import ClassTable


def test_a_class_is_freed_with_its_table():
    class Order:
        def total(self):
            return 50

    loaded = weakref.ref(ClassTable((), print).load(cloudpickle.dumps(Order)))
    gc.collect()
    assert loaded() is None
