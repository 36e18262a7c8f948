"""Deterministic simulation of many Legislators in virtual time.

The simulator provides a random network, fault injection and invariant checkers. Each subpackage
imports only those listed before it:

* `world` is the simulated island and its invariants.
* `schedules` injects a seed's faults.
* `workloads` contains the clients and the objects they call.
* `scenario` drives an island with commands.
* `exhaustive` searches all states of a small island.
* `commands` implements `python -m tests.simulator`.

The remaining modules run many seeds and shrink failures. `tests` tests the simulator itself, and
runs each workload's first seeds.
"""
