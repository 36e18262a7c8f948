"""All commands of the program, in the order in which its help lists them.

This module imports none of them: `registration` says why. So that `paxos-ray --help` need not
either, each command at the top level has its summary here. A test holds that equal to the first
paragraph of the function's docstring.
"""

from __future__ import annotations

from paxos_ray.cli.commands.registration import Command, Group
from paxos_ray.cli.exit_codes import exit_codes
from paxos_ray.cli.options import TakesNumbers

_COUNTER = {
    "increment": Command("commands.counters:increment", cls=TakesNumbers),
    "value": Command("commands.counters:value"),
}

_MAP = {
    "get": Command("commands.data:get"),
    "delete": Command("commands.data:delete"),
    "ls": Command("commands.data:ls"),
    "put": Command("commands.data:put", cls=TakesNumbers),
    "watch": Command(
        "commands.data:watch", exits=exit_codes(timeout="nothing changed within --timeout")
    ),
}

_QUEUE = {
    "put": Command("commands.data:put_item", cls=TakesNumbers),
    "take": Command(
        "commands.data:take", exits=exit_codes(timeout="no item came within --timeout")
    ),
    "size": Command("commands.data:size"),
    "dead": Command("commands.data:dead"),
    "revive": Command("commands.data:revive"),
    "drop": Command("commands.data:drop"),
}

_ACTORS = {
    "ls": Command("commands.actors:ls"),
    "keys": Command("commands.actors:keys"),
    "activity": Command("commands.actors:activity"),
    "inspect": Command("commands.actors:inspect", cls=TakesNumbers),
    "items": Command("commands.actors:items", cls=TakesNumbers),
    "call": Command("commands.actors:call", cls=TakesNumbers),
    "send": Command("commands.actors:send", cls=TakesNumbers),
    "cancel": Command("commands.actors:cancel", cls=TakesNumbers),
    "drop": Command("commands.actors:drop", cls=TakesNumbers),
    "delete": Command("commands.actors:delete", cls=TakesNumbers),
    "erase": Command("commands.actors:erase", cls=TakesNumbers),
    "scale": Command("commands.actors:scale", cls=TakesNumbers),
    "limit": Command("commands.limits:limit", cls=TakesNumbers),
}

_RUNS = {
    "ls": Command("commands.runs:ls"),
    "start": Command("commands.runs:start", cls=TakesNumbers),
    "show": Command("commands.runs:show", cls=TakesNumbers),
    "signal": Command("commands.runs:signal", cls=TakesNumbers),
    "cancel": Command("commands.runs:cancel", cls=TakesNumbers),
    "retry": Command("commands.runs:retry", cls=TakesNumbers),
    "restart-step": Command("commands.runs:restart_step", cls=TakesNumbers),
    "delete": Command("commands.runs:delete", cls=TakesNumbers),
    "follow": Command(
        "commands.runs:follow",
        cls=TakesNumbers,
        exits=exit_codes(
            refused="refused, or the run failed or was cancelled",
            timeout="nothing came within --timeout",
        ),
    ),
    "check": Command(
        "commands.run_check:check",
        cls=TakesNumbers,
        exits=exit_codes(
            wrong="a run could not go on, or could not be checked",
            timeout="a replay took longer than --timeout, or the island did not answer",
        ),
    ),
    "logs": Command("commands.run_logs:logs", cls=TakesNumbers),
    "move": Command(
        "commands.run_versions:move", cls=TakesNumbers, exits=exit_codes(wrong="a run was left")
    ),
    "pin": Command("commands.run_versions:pin", cls=TakesNumbers),
}

_MESSAGES = {
    "dead": Command("commands.messages:dead"),
    "revive": Command("commands.messages:revive"),
    "drop": Command("commands.messages:drop"),
}

_STORAGE = {
    "ls": Command("commands.storage:ls"),
    "check": Command(
        "commands.storage:check",
        exits=exit_codes(wrong="a file is damaged, or an island cannot start again"),
    ),
    "erase": Command("commands.storage:erase"),
}

COMMANDS: dict[str, Command | Group] = {
    "demo": Command(
        "demo.command:demo",
        "Count words exactly while the leader is killed and the island grows and shrinks.",
        exits=exit_codes(wrong="a count or a citizen's state is wrong"),
    ),
    "launch": Command("commands.islands:launch", "Launch an island."),
    "scale": Command(
        "commands.islands:scale",
        "Grow or shrink an island to a number of citizens.",
        cls=TakesNumbers,
    ),
    "autoscale": Command(
        "commands.islands:autoscale",
        "Let an island grow and shrink with the rate of reads.",
        cls=TakesNumbers,
    ),
    "quota": Command(
        "commands.quota:quota", "Show an island's quota and its largest objects, or set the quota."
    ),
    "renew": Command(
        "commands.islands:renew", "Replace all citizens and hosts of an island, one at a time."
    ),
    "status": Command(
        "commands.islands:status",
        "Show an island's health, citizens and last events, or list all islands.",
    ),
    "events": Command(
        "commands.events:events",
        "Print what has happened to an island: failures, elections, scaling, backups and alarms.",
    ),
    "top": Command(
        "commands.top:top",
        "Show a live view of an island: its health, its leader, its rates, and each citizen's lag.",
    ),
    "ui": Command(
        "commands.ui:ui",
        "Serve a page that shows the islands of a cluster live, or a recorded run as a diagram.",
    ),
    "shutdown": Command(
        "commands.islands:shutdown",
        "Shut an island down. Its state is lost, unless the island is stored.",
    ),
    "log": Command(
        "commands.log:log",
        "Print the entries of an island's log as they are committed.",
        exits=exit_codes(timeout="no entry was committed within --timeout"),
    ),
    "recover": Command(
        "commands.recovery:recover", "Recover an island that has permanently lost its majority."
    ),
    "backup": Command(
        "commands.backup:backup", "Write the whole state of an island to a file, while it runs."
    ),
    "restore": Command("commands.backup:restore", "Launch an island from a backup or an archive."),
    "release": Command(
        "commands.backup:release",
        "Start the hosts, timers and messages of an island that was restored with --hold.",
    ),
    "archive": Command(
        "commands.backup:archive",
        "Show the points in time that can be restored from an archive.",
        exits=exit_codes(on_ray=False, refused="the archive cannot be read"),
    ),
    "replay": Command(
        "commands.replay:replay_records",
        "Replay the records of citizens, and compare the results.",
        exits=exit_codes(
            on_ray=False,
            wrong="the replay differs from the recording",
            refused="a record is cut off, damaged or of another version",
        ),
    ),
    "swarm": Command(
        "commands.swarm:swarm",
        "Run random schedules of faults against simulated islands.",
        exits=exit_codes(
            on_ray=False,
            wrong="a schedule failed",
            refused="the directory of --record already has records",
        ),
    ),
    "explore": Command(
        "commands.explore:explore",
        "Search all states that a small simulated island can reach within bounds.",
        exits=exit_codes(
            on_ray=False, wrong="an invariant is violated", timeout="the search stopped at --limit"
        ),
    ),
    "chaos": Command(
        "commands.chaos:chaos",
        "Break a running island on purpose, and check the results of its clients.",
        exits=exit_codes(wrong="a check failed, or a fault never took place"),
    ),
    "deploy": Command(
        "commands.deploy:deploy",
        "Deploy a class of durable actors from source, unless that would stop open runs.",
        cls=TakesNumbers,
        exits=exit_codes(
            wrong="the check failed; nothing was deployed",
            refused="refused, or the code is outdated",
        ),
    ),
    "http": Command(
        "commands.http:http", "Serve a class of durable actors over HTTP, until Ctrl-C."
    ),
    "objects": Command("commands.data:objects", "List the objects of an island, with their kinds."),
    "call": Command(
        "commands.data:call", "Call a method of an object, and print the result.", cls=TakesNumbers
    ),
    "lock": Command(
        "commands.lock:lock",
        "Run a command while holding a lock: `paxos-ray lock shop till -- ./count.sh`.",
        exits=exit_codes(
            refused="refused, or the lock was lost; the message says why",
            timeout="the lock was not granted within --timeout",
        ),
    ),
    "counter": Group("Increment and read replicated counters.", _COUNTER),
    "map": Group("Use replicated maps.", _MAP),
    "queue": Group("Use replicated queues.", _QUEUE),
    "actors": Group("Use durable actors. With only an island, list them.", _ACTORS, default="ls"),
    "runs": Group("Use the runs of workflows.", _RUNS),
    "messages": Group("List, revive and drop dead messages.", _MESSAGES),
    "storage": Group("List, check and delete stored islands.", _STORAGE),
}
