"""The gateway, which serves one island to clients that are not part of its cluster or machine.

A gateway only forwards calls. Sessions, retries and watches belong to its clients, so a client can
continue on any other gateway.
"""
