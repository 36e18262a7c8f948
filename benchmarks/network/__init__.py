"""Latency in round trips on a network with delays, next to etcd."""
