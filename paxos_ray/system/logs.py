"""The logger for the package's messages. Applications configure it by its name."""

import logging

log = logging.getLogger("paxos_ray")
