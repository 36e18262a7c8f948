"""Every CLI command, grouped and ordered as in the help output.

This module does not import the commands. See `registration` for why. It repeats each top-level
command's summary so that `paxos-ray --help` does not have to import them either. A test checks that
each summary matches the first paragraph of the function's docstring.
"""

from paxos_ray.cli.commands.registration import Command, Entries, Group
from paxos_ray.cli.exit_codes import exit_codes
from paxos_ray.cli.options import TakesNumbers

_COUNTER = {
    "increment": Command("data:increment", cls=TakesNumbers),
    "value": Command("data:read_counter"),
}

_MAP = {
    "get": Command("data:get"),
    "delete": Command("data:delete"),
    "ls": Command("data:ls"),
    "put": Command("data:put", cls=TakesNumbers),
    "watch": Command("data:watch", exits=exit_codes(timeout="nothing changed within --timeout")),
}

_QUEUE = {
    "put": Command("data:put_item", cls=TakesNumbers),
    "take": Command("data:take", exits=exit_codes(timeout="no item arrived within --timeout")),
    "size": Command("data:size"),
    "dead": Command("data:dead"),
    "revive": Command("data:revive"),
    "drop": Command("data:drop"),
}

_ACTORS = {
    "ls": Command("actors:ls"),
    "keys": Command("actors:keys"),
    "activity": Command("actors:activity"),
    "inspect": Command("actors:inspect", cls=TakesNumbers),
    "items": Command("actors:items", cls=TakesNumbers),
    "call": Command("actors:call", cls=TakesNumbers),
    "send": Command("actors:send", cls=TakesNumbers),
    "cancel": Command("actors:cancel", cls=TakesNumbers),
    "drop": Command("actors:drop", cls=TakesNumbers),
    "delete": Command("actors:delete", cls=TakesNumbers),
    "erase": Command("actors:erase", cls=TakesNumbers),
    "scale": Command("actors:scale", cls=TakesNumbers),
    "limit": Command("actors:limit", cls=TakesNumbers),
}

_RUNS = {
    "ls": Command("runs:ls"),
    "start": Command("runs:start", cls=TakesNumbers),
    "show": Command("runs:show", cls=TakesNumbers),
    "signal": Command("runs:signal", cls=TakesNumbers),
    "ask": Command("runs:ask", cls=TakesNumbers),
    "cancel": Command("runs:cancel", cls=TakesNumbers),
    "retry": Command("runs:retry", cls=TakesNumbers),
    "restart-step": Command("runs:restart_step", cls=TakesNumbers),
    "delete": Command("runs:delete", cls=TakesNumbers),
    "follow": Command(
        "runs:follow",
        cls=TakesNumbers,
        exits=exit_codes(
            refused="rejected, or the run failed or was cancelled",
            timeout="no output arrived within --timeout",
        ),
    ),
    "check": Command(
        "run_check:check",
        cls=TakesNumbers,
        exits=exit_codes(
            wrong="a run could not continue or could not be checked",
            timeout="a replay exceeded --timeout, or the island did not respond",
        ),
    ),
    "logs": Command("run_logs:logs", cls=TakesNumbers),
    "move": Command(
        "runs:move",
        cls=TakesNumbers,
        exits=exit_codes(wrong="a run was not moved"),
    ),
    "pin": Command("runs:pin", cls=TakesNumbers),
}

_MESSAGES = {
    "dead": Command("messages:dead"),
    "revive": Command("messages:revive"),
    "drop": Command("messages:drop"),
}

_STORAGE = {
    "ls": Command("storage:ls"),
    "check": Command(
        "storage:check",
        exits=exit_codes(wrong="a file is corrupt, or an island cannot restart"),
    ),
    "erase": Command("storage:erase"),
}

_APPLICATIONS: Entries = {
    "runs": Group("List, start, signal, cancel and retry workflow runs.", _RUNS),
    "actors": Group(
        "Call and inspect durable actors, or list an island's groups.", _ACTORS, default="ls"
    ),
    "messages": Group("List, revive and drop dead messages.", _MESSAGES),
    "deploy": Command(
        "deploy:deploy",
        "Deploy a class from source, unless that would stop open runs.",
        cls=TakesNumbers,
        exits=exit_codes(
            wrong="the check failed; nothing was deployed",
            refused="rejected, or the code is outdated",
        ),
    ),
    "http": Command("http:http", "Serve a durable actor class over HTTP until Ctrl-C."),
}

_WATCHING: Entries = {
    "status": Command(
        "islands:status",
        "Show an island's health and recent events, or list all islands.",
    ),
    "ui": Command(
        "ui:ui",
        "Show live islands, or a recorded run, in a browser.",
    ),
    "top": Command(
        "top:top",
        "Show a live view of an island's health, rates and lag.",
    ),
    "events": Command(
        "events:events",
        "Print an island's failures, elections, backups and alarms.",
    ),
    "log": Command(
        "log:log",
        "Print an island's log entries as they are committed.",
        exits=exit_codes(timeout="no entry was committed within --timeout"),
    ),
}

_RUNNING: Entries = {
    "launch": Command("islands:launch", "Launch an island."),
    "gateway": Command("gateway:gateway", "Serve an island to Python clients outside its cluster."),
    "scale": Command(
        "islands:scale",
        "Scale an island to a given number of citizens.",
        cls=TakesNumbers,
    ),
    "autoscale": Command(
        "islands:autoscale",
        "Scale an island automatically based on its read rate.",
        cls=TakesNumbers,
    ),
    "quota": Command("islands:quota", "Show the quota and the largest objects, or set the quota."),
    "renew": Command(
        "islands:renew", "Replace all of an island's citizens and hosts, one at a time."
    ),
    "raise-level": Command(
        "islands:raise_level",
        "Commit to an upgrade that was made with renew --keep-level.",
    ),
    "shutdown": Command(
        "islands:shutdown",
        "Shut down an island. Its state is lost unless it is stored.",
    ),
}

_OBJECTS: Entries = {
    "objects": Command("data:objects", "List an island's objects and their kinds."),
    "map": Group("Read, change and watch replicated maps.", _MAP),
    "queue": Group("Add items to replicated queues and take items from them.", _QUEUE),
    "counter": Group("Increment and read replicated counters.", _COUNTER),
    "lock": Command(
        "lock:lock",
        "Run a command while holding a lock.",
        exits=exit_codes(
            refused="rejected, or the lock was lost; see the message",
            timeout="the lock was not granted within --timeout",
        ),
    ),
    "call": Command(
        "data:call", "Call a method on an object and print the result.", cls=TakesNumbers
    ),
}

_BACKUPS: Entries = {
    "backup": Command("backup:backup", "Back up a running island's entire state to a file."),
    "restore": Command("backup:restore", "Launch an island from a backup or an archive."),
    "release": Command(
        "backup:release",
        "Resume an island that was restored with --hold.",
    ),
    "archive": Command(
        "backup:archive",
        "Show the points in time that can be restored from an archive.",
        exits=exit_codes(on_ray=False, refused="the archive cannot be read"),
    ),
    "verify": Command(
        "backup:verify",
        "Read an entire backup or archive and report any corruption.",
        exits=exit_codes(
            on_ray=False,
            wrong="a file is corrupt or missing, or a key is wrong",
            refused="the backup or archive cannot be read",
        ),
    ),
    "storage": Group("List, check and delete stored islands.", _STORAGE),
    "recover": Command(
        "recovery:recover", "Recover an island that has permanently lost its majority."
    ),
}

_TESTING: Entries = {
    "demo": Command(
        "demo:demo",
        "Count words while the leader is killed and the island scales.",
        exits=exit_codes(wrong="a count or a citizen's state is wrong"),
    ),
    "chaos": Command(
        "chaos:chaos",
        "Inject faults into a running island and check the results.",
        exits=exit_codes(wrong="a check failed, or a fault never occurred"),
    ),
    "replay": Command(
        "replay:replay_records",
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
