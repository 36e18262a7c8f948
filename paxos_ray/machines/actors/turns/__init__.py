"""The parts of the store that every group needs: states, hosts, items, callers and mail."""
