"""Every CLI command, grouped and ordered as in the help output.

This module does not import the commands. See `registration` for why. It repeats each top-level
command's summary so that `paxos-ray --help` does not have to import them either. A test checks that
each summary matches the first paragraph of the function's docstring.
"""

from paxos_ray.cli.commands.registration import Command, Entries, Group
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
        "commands.data:take", exits=exit_codes(timeout="no item arrived within --timeout")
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
    "ask": Command("commands.runs:ask", cls=TakesNumbers),
    "cancel": Command("commands.runs:cancel", cls=TakesNumbers),
    "retry": Command("commands.runs:retry", cls=TakesNumbers),
    "restart-step": Command("commands.runs:restart_step", cls=TakesNumbers),
    "delete": Command("commands.runs:delete", cls=TakesNumbers),
    "follow": Command(
        "commands.runs:follow",
        cls=TakesNumbers,
        exits=exit_codes(
            refused="rejected, or the run failed or was cancelled",
            timeout="no output arrived within --timeout",
        ),
    ),
    "check": Command(
        "commands.run_check:check",
        cls=TakesNumbers,
        exits=exit_codes(
            wrong="a run could not continue or could not be checked",
            timeout="a replay exceeded --timeout, or the island did not respond",
        ),
    ),
    "logs": Command("commands.run_logs:logs", cls=TakesNumbers),
    "move": Command(
        "commands.run_versions:move",
        cls=TakesNumbers,
        exits=exit_codes(wrong="a run was not moved"),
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
        exits=exit_codes(wrong="a file is corrupt, or an island cannot restart"),
    ),
    "erase": Command("commands.storage:erase"),
}

_APPLICATIONS: Entries = {
    "runs": Group("List, start, signal, cancel and retry workflow runs.", _RUNS),
    "actors": Group(
        "Call and inspect durable actors, or list an island's groups.", _ACTORS, default="ls"
    ),
    "messages": Group("List, revive and drop dead messages.", _MESSAGES),
    "deploy": Command(
        "commands.deploy:deploy",
        "Deploy a class from source, unless that would stop open runs.",
        cls=TakesNumbers,
        exits=exit_codes(
            wrong="the check failed; nothing was deployed",
            refused="rejected, or the code is outdated",
        ),
    ),
    "http": Command("commands.http:http", "Serve a durable actor class over HTTP until Ctrl-C."),
}

_WATCHING: Entries = {
    "status": Command(
        "commands.islands:status",
        "Show an island's health and recent events, or list all islands.",
    ),
    "ui": Command(
        "commands.ui:ui",
        "Show live islands, or a recorded run, in a browser.",
    ),
    "top": Command(
        "commands.top:top",
        "Show a live view of an island's health, rates and lag.",
    ),
    "events": Command(
        "commands.events:events",
        "Print an island's failures, elections, backups and alarms.",
    ),
    "log": Command(
        "commands.log:log",
        "Print an island's log entries as they are committed.",
        exits=exit_codes(timeout="no entry was committed within --timeout"),
    ),
}

_RUNNING: Entries = {
    "launch": Command("commands.islands:launch", "Launch an island."),
    "gateway": Command(
        "commands.gateway:gateway", "Serve an island to Python clients outside its cluster."
    ),
    "scale": Command(
        "commands.islands:scale",
        "Scale an island to a given number of citizens.",
        cls=TakesNumbers,
    ),
    "autoscale": Command(
        "commands.islands:autoscale",
        "Scale an island automatically based on its read rate.",
        cls=TakesNumbers,
    ),
    "quota": Command(
        "commands.quota:quota", "Show the quota and the largest objects, or set the quota."
    ),
    "renew": Command(
        "commands.islands:renew", "Replace all of an island's citizens and hosts, one at a time."
    ),
    "raise-level": Command(
        "commands.islands:raise_level",
        "Commit to an upgrade that was made with renew --keep-level.",
    ),
    "shutdown": Command(
        "commands.islands:shutdown",
        "Shut down an island. Its state is lost unless it is stored.",
    ),
}

_OBJECTS: Entries = {
    "objects": Command("commands.data:objects", "List an island's objects and their kinds."),
    "map": Group("Read, change and watch replicated maps.", _MAP),
    "queue": Group("Add items to replicated queues and take items from them.", _QUEUE),
    "counter": Group("Increment and read replicated counters.", _COUNTER),
    "lock": Command(
        "commands.lock:lock",
        "Run a command while holding a lock.",
        exits=exit_codes(
            refused="rejected, or the lock was lost; see the message",
            timeout="the lock was not granted within --timeout",
        ),
    ),
    "call": Command(
        "commands.data:call", "Call a method on an object and print the result.", cls=TakesNumbers
    ),
}

_BACKUPS: Entries = {
    "backup": Command(
        "commands.backup:backup", "Back up a running island's entire state to a file."
    ),
    "restore": Command("commands.backup:restore", "Launch an island from a backup or an archive."),
    "release": Command(
        "commands.backup:release",
        "Resume an island that was restored with --hold.",
    ),
    "archive": Command(
        "commands.backup:archive",
        "Show the points in time that can be restored from an archive.",
        exits=exit_codes(on_ray=False, refused="the archive cannot be read"),
    ),
    "verify": Command(
        "commands.backup:verify",
        "Read an entire backup or archive and report any corruption.",
        exits=exit_codes(
            on_ray=False,
            wrong="a file is corrupt or missing, or a key is wrong",
            refused="the backup or archive cannot be read",
        ),
    ),
    "storage": Group("List, check and delete stored islands.", _STORAGE),
    "recover": Command(
        "commands.recovery:recover", "Recover an island that has permanently lost its majority."
    ),
}

_TESTING: Entries = {
    "demo": Command(
        "commands.demo:demo",
        "Count words while the leader is killed and the island scales.",
        exits=exit_codes(wrong="a count or a citizen's state is wrong"),
    ),
    "chaos": Command(
        "commands.chaos:chaos",
        "Inject faults into a running island and check the results.",
        exits=exit_codes(wrong="a check failed, or a fault never occurred"),
    ),
    "replay": Command(
        "commands.replay:replay_records",
        "Replay citizens' records and compare the results.",
        exits=exit_codes(
            on_ray=False,
            wrong="the replay differs from the recording",
            refused="truncated or corrupt record, or version mismatch",
        ),
    ),
}

SECTIONS: dict[str, Entries] = {
    "Workflows and durable actors": _APPLICATIONS,
    "Watch an island": _WATCHING,
    "Run an island": _RUNNING,
    "Replicated objects": _OBJECTS,
    "Back up and repair": _BACKUPS,
    "Try out and test": _TESTING,
}
"""The commands grouped by task, with the everyday ones first."""

COMMANDS = {name: entry for section in SECTIONS.values() for name, entry in section.items()}
