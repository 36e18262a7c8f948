"""Feature levels: which calls, values and entries all citizens of an island understand.

Citizens stay equal only if each does the same with every entry of the log, also while some of them
run an earlier release. So a new behaviour depends on the island's feature level, which is part of
the replicated state, and not on the release that a citizen runs. The coordinator raises the level
by an entry of the log, once all citizens know the new one. It is never lowered. Until then, a call
that needs the new level is refused at its caller, with `UpgradeNeeded`.

Two kinds of code look at the level. Code that applies entries must know every level for ever,
because a stored log is replayed at the levels at which it was written. Code that calls a running
island checks only the levels above `OLDEST_SERVED`.

A new feature gets a member of `Feature`. The manual's page on versions has a summary for users.
"""

from __future__ import annotations

from typing import Final, final

FIRST: Final = 1
"""The level at which every log begins. A client also assumes it until its first answer."""

LEVEL: Final = 20
"""The highest level that this release knows."""

OLDEST_SERVED: Final = 18
"""The level of the oldest release whose processes can run beside those of this one. Callers take
the features up to this level for granted, because a client uses no island below it. An island that
was stored with a lower level is raised when it starts."""


@final
class Feature:
    """All features, each with the level that introduced it: `if level >= Feature.TIMERS`.

    The members are plain integers. Those of an `IntEnum` could get into pickles that older releases
    must read, and features of one level would share one name.
    """

    # -- release 0.2 ---------------------------------------------------------------------------

    EXTENDED_VALUES: Final = 2
    """Dates, times, timedeltas, decimals and UUIDs are plain values."""
    CLOSE_SESSION: Final = 2
    """A client can end its session at once."""
    CONSTANT_GUARD: Final = 2
    """A method that changes a class attribute or a global variable is undone."""
    UNDO_REFUSED_CALLS: Final = 2
    """A call whose result is refused is undone, even if its class promises to check first."""

    # -- release 0.3 ---------------------------------------------------------------------------

    PAGED_STATE: Final = 3
    """Snapshots store large mappings in pages, and their digests are computed in short steps. A
    call with very many events publishes a gap instead. Mass expiries, also those at the end of a
    session, are spread over several entries."""
    BOUNDED_ANSWERS: Final = 3
    """A call that changes the state is undone if its answer exceeds 32 MiB."""

    UPGRADES: Final = 4
    """An object can get another class. The log records the citizens' version of Python."""

    TIMERS: Final = 5
    """Deployed objects can set timers."""
    COLLECTIONS: Final = 5
    """Lists and sets."""
    QUEUE_JOBS: Final = 5
    """Queues have delays, dead items and results."""
    SHARED_LOCKS: Final = 5
    """Several sessions can share a lock."""
    COUNTER_SET: Final = 5
    """Counters have the method `set`."""
    NOTIFY_OWNERS_ONLY: Final = 5
    """The end of a session is only reported to objects in which it still owns something."""
    END_BEFORE_SERVING: Final = 5
    """The grants of an ended session pass to others only after all its requests have ended.
    Otherwise one of those requests could get them."""

    LARGE_VALUES: Final = 6
    """Citizens store large values outside of the log."""

    QUEUE_UNTAKE: Final = 7
    """Queues have the method `untake`, which gives an item back as if it had never been taken."""

    # -- release 0.4 ---------------------------------------------------------------------------

    WALL_CLOCK: Final = 8
    """The log has the leader's wall clock, for `Context.now` and `Context.uuid`."""
    NO_NESTED_CALLS: Final = 8
    """A handle raises if a method of a replicated object uses it. Older entries replay as they
    ran."""
    FIELDS_BY_NAME: Final = 8
    """Upgrades and the arguments of calls match fields by name. Upgrades also match moved classes,
    and check the arguments of timers."""
    SNAPSHOT_REFERENCES: Final = 8
    """A citizen can list the large values that a snapshot of its state refers to."""
    FINISH_RESTORE: Final = 8
    """The first citizen of a restored or recovered island waits for `finish_restore`."""
    PAUSE_WRITES: Final = 8
    """A citizen can pause writes for a shutdown."""

    # -- release 0.5 ---------------------------------------------------------------------------

    IDEMPOTENCY_KEYS: Final = 9
    """Calls can have idempotency keys."""
    TIMER_DURATIONS: Final = 9
    """The delay of a timer can be a float or a `timedelta`."""
    SHARED_CLASSES: Final = 9
    """A class that arrives adds the classes that it refers to to the catalogue. Below this level it
    has its own copies of those that have not arrived before."""
    BYTE_PAGES: Final = 9
    """Paged reads of maps and sets can be limited by bytes."""
    QUEUE_CONFIRM: Final = 9
    """Queues have the methods `claim` and `confirm`, so a delivery that nobody has received counts
    as no attempt."""
    QUEUE_REMOVE: Final = 9
    """Queues have the methods `remove` and `cancel_unless_id`."""
    KEPT_REQUESTS: Final = 9
    """A queue can keep the result of a request for a stated time."""
    ARCHIVE_PARTS: Final = 9
    """All citizens can continue an archived log file that is in parts. Below this level, each write
    to a URL is a whole file."""

    # -- release 0.6 ---------------------------------------------------------------------------

    DURABLE_ACTORS: Final = 10
    """There are stores of durable actors, and programs and methods can send messages."""

    # -- release 0.8 ---------------------------------------------------------------------------

    LONG_TURNS: Final = 11
    """Hosts can stop the turns of actors. A periodic timer that always fails does not fill its
    store."""
    HOST_ALARMS: Final = 11
    """Hosts can raise alarms, by the method `note_alarm` of their store."""
    DISMISSED_HOSTS: Final = 11
    """Hosts can be told to leave, by the methods `dismiss` and `evict` of their store."""
    RETIRED_TARGETS: Final = 11
    """Messages to a retired object or group are dead, and never reach another of its name."""
    HOLD: Final = 11
    """A restored island can be held: no host runs, no timer fires and no message is delivered."""
    UPGRADE_HISTORY: Final = 11
    """A deployed object remembers its former classes, and its migrations."""

    # -- release 0.9 ---------------------------------------------------------------------------

    STREAMED_SNAPSHOTS: Final = 12
    """A citizen can send and read a large snapshot while it is being written."""
    ACTOR_ITEMS: Final = 12
    """Stores of durable actors keep the items of their collections."""
    WORKFLOWS: Final = 12
    """Stores of durable actors keep runs."""
    QUOTA: Final = 12
    """An island can have a quota, and refuses growth while the log says that it is full."""
    CONTEXT_KINDS: Final = 12
    """`context` takes the kind of context that the method expects."""

    CHECKED_DELETIONS: Final = 13
    """`delete_run` returns which run it has removed, and the length of its journal."""
    RESTARTED_STEPS: Final = 13
    """Hosts can restart a step."""

    # -- release 0.10 --------------------------------------------------------------------------

    JOURNALS_2: Final = 14
    """Hosts begin journals of version 2. The store keeps the late outcomes and the unread signals
    of a run, lets it continue as new, and retries it from a step. Runs hold their idempotency keys
    and their children. The failed runs of a periodic timer are limited."""

    # -- release 0.11 --------------------------------------------------------------------------

    LONG_STEPS: Final = 15
    """The store keeps the checkpoints of steps, and the attempts of detached steps."""
    RUN_VALUES: Final = 15
    """Runs refer to large values."""

    # -- release 0.12 --------------------------------------------------------------------------

    LIMITS: Final = 16
    """The store limits the runs of a group, and the attempts at their steps."""
    LATEST_OUTPUT: Final = 16
    """The store has queries for runs together with their latest output."""
    ORDERED_RETRIES: Final = 16
    """A retry sends all signals again at once, also those that were on their way."""
    CRON: Final = 16
    """The timers of durable actors can follow a cron expression."""
    FAMILIES: Final = 16
    """A run knows its parent and its children."""

    # -- release 0.13 --------------------------------------------------------------------------

    JOURNALS_3: Final = 17
    """Hosts begin journals of version 3."""
    TABLE_DIGESTS: Final = 17
    """The digest of a call with a table of pyarrow, polars or pandas has a half for its content."""
    STORED_CALLS: Final = 17
    """The store has a query for all timers with their arguments."""
    STEP_DEATHS: Final = 17
    """The store counts the deaths of a detached step that find the same checkpoint, and has the
    order `END`."""
    CHANGED_KEEPING: Final = 17
    """A changed `keep_runs_s` also applies to the runs that have ended before."""
    RETRIED_CHILDREN: Final = 17
    """The store counts the retries of runs, and lets a step retry a failed child."""
    NEW_KEYS: Final = 17
    """A retry can give steps new idempotency keys. The store lists the keys that a step holds, and
    the starts that it has made."""
    DRAINED_STEPS: Final = 17
    """The store knows the attempts whose nodes are drained."""
    TASK_ORIGINS: Final = 17
    """The handles that a step passes to a Ray task can name that step."""
    REPEATED_MESSAGES: Final = 17
    """A host learns which messages of a slot were waiting when its last owner died."""
    LOST_SIGNALS: Final = 17
    """A method's signal for an unknown run is a dead message."""
    QUEUED_ACTORS: Final = 17
    """The store says which actors have a step in the queue of a full limit."""
    SHARED_PLACES: Final = 17
    """A run can be started in its parent's place under `max_runs`."""
    SUMMED_TABLES: Final = 17
    """The expiry of runs and their holdings count in digests by their sums, as other tables do."""
    STATE_FILE: Final = 17
    """Citizens can copy the rows of a state file, so those of a stored island may use one."""
    DROPPED_OUTPUT: Final = 17
    """A run that has continued as new drops its oldest output, instead of exceeding its limit."""
    STORED_KEYS: Final = 17
    """The log says whether the island is stored. If so, only its quota bounds the keys."""
    RETIRED_KEYS: Final = 17
    """The idempotency keys of a retired object are removed over several entries."""
    ADMISSION: Final = 17
    """Limits serve by priority and tenant, bound each tenant, have any period, and can stop."""
    PINNED_RUNS: Final = 17
    """The store knows the version of each run's code, and keeps the deployments that runs need."""
    FAILURE_HANDLERS: Final = 17
    """The store counts the failures of runs, and sends a message for each to its `on_failure`."""
    RETENTION: Final = 17
    """Failed runs and idle actors can be deleted after a time."""
    RUN_ATTRIBUTES: Final = 17
    """A run can have a tenant, a priority and tags."""
    RUN_SEARCH: Final = 17
    """The store finds runs by filters, and can change a run only if it is still as it was found."""

    # -- release 0.14 --------------------------------------------------------------------------

    DEPENDENT_RUNS: Final = 18
    """Retries, deletions and cancellations respect the family and the version of a run."""
    EXISTING_ACTORS: Final = 18
    """A query can refuse to create its actor."""
    SIGNAL_KEYS: Final = 18
    """The idempotency key of a signal lasts as long as its run."""
    KEPT_RETENTION: Final = 18
    """A shorter time of retention waits for the success of its deployment. The times can be set
    without one, and the store counts their deletions."""
    WALL_CLOCK_RATES: Final = 18
    """Rates follow the wall clock, and take a few dozen rows for a period."""
    DETACHED_CALLEES: Final = 18
    """The store knows the runs and actors for which detached steps wait."""
    SEARCH_BY_END: Final = 18
    """The store finds runs by the time of their end, and by their id."""
    SOURCE: Final = 18
    """A group of durable actors can have the files of its application."""
    JOURNALS_4: Final = 18
    """New runs have journals of version 4."""
    INLINE_PARTS: Final = 18
    """The record of a run has its short journal, and after its end its version and its time."""
    FEWER_READS: Final = 18
    """A host reads an actor together with its new run, and a small result comes with an event."""
    CHECKED_STATES: Final = 18
    """A commit says which states its host has read, and a replica that has others refuses it."""
    RECEIPTS: Final = 18
    """The store drops the replies that a caller has got while an earlier call of it waits."""

    # -- release 0.15 --------------------------------------------------------------------------

    ERASURE: Final = 19
    """The store erases an actor with its runs, its messages and the results of its keys."""
    LIVE_QUERIES: Final = 19
    """A class can have live queries. Hosts of earlier releases would answer them as ordinary
    ones."""
    NAMED_FIELDS: Final = 19
    """The store has one operation each to start, commit, claim, retry and delete, whose optional
    fields have names."""
    EARLY_ACTIVATIONS: Final = 19
    """The start of a run and its first activation can share a commit, and the host need not
    read an actor that the start creates."""

    # -- release 0.16 --------------------------------------------------------------------------

    REPLIES: Final = 20
    """A run accepts requests, which are signals with a reply."""
    FAILURE_ORDER: Final = 20
    """The store records the order in which runs fail."""
    FRAMED_BACKUPS: Final = 20
    """Backups and archives use format 3, which is compressed with zstd and can be encrypted."""
    MEMBER_DIGESTS: Final = 20
    """Enum members are matched by name even if their values are containers or objects."""
    FIELD_DEFAULTS: Final = 20
    """A journal records the omitted arguments whose default is pydantic's `Field`."""
    SCRUB: Final = 20
    """Snapshots contain the position of the latest erasure, and all citizens overwrite the data
    that they delete from their files."""
    JOINED_STARTS: Final = 20
    """A start can return the open run of its method instead of creating one."""
    MISSED_SCHEDULES: Final = 20
    """A schedule has a policy for missed times, and follows a clock that is set far back."""
    SIGNAL_BACKLOGS: Final = 20
    """The signals for a queued or paused run can use only half of the free message capacity."""
    ERASED_WORK: Final = 20
    """An erasure fences the actor's running steps, marks its queued runs, and finds hashed keys. A
    method's start with an erased id is a dead message."""


# Earlier releases defined these levels outside of `Feature`, and programs may import them.
COLLECTIONS: Final = Feature.COLLECTIONS
LARGE_VALUES: Final = Feature.LARGE_VALUES
WALL_CLOCK: Final = Feature.WALL_CLOCK
