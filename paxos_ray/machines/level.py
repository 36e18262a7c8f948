"""Feature levels: which calls, values and entries all citizens of an island understand.

Citizens stay consistent only if they all handle every log entry the same way, even while some of
them run an earlier release. New behavior therefore depends on the island's feature level, which is
part of the replicated state, and not on the release that a citizen runs. Once all citizens support
a new level, the coordinator raises the level with a log entry, unless an operator keeps the old one
(see `paxos_ray.citizen.kept_level`). Until then, a call that needs the new level fails on the
caller's side with `UpgradeNeeded`. The level is never lowered.

Two kinds of code check the level. Code that applies entries must support every level forever,
because a stored log is replayed at the levels at which it was written. Code that calls a running
island checks only the levels above `OLDEST_SERVED`.

Add a member to `Feature` for each new feature. The manual's page on versions has a summary for
users.
"""

from typing import Final, final

FIRST: Final = 1
"""The level at which every log starts. A client also assumes it until the first response."""

LEVEL: Final = 23
"""The highest level that this release supports."""

OLDEST_SERVED: Final = 22
"""The level of the oldest release that can run alongside this one.

Callers can assume all features up to this level, because a client never uses an island below it. An
island that was stored at a lower level has its level raised on startup.
"""


@final
class Feature:
    """The level that introduced each feature, for use as in `if level >= Feature.TIMERS`.

    The members are plain integers. `IntEnum` members could leak into pickles that older releases
    must read, and features at the same level would share one name.
    """

    # -- release 0.2 ---------------------------------------------------------------------------

    EXTENDED_VALUES: Final = 2
    """Dates, times, timedeltas, decimals and UUIDs are plain values."""
    CLOSE_SESSION: Final = 2
    """A client can close its session immediately."""
    CONSTANT_GUARD: Final = 2
    """A call that modifies a class attribute or a global variable is rolled back."""
    UNDO_REFUSED_CALLS: Final = 2
    """A call whose result is rejected is rolled back, even if its class sets `checks_first`."""

    # -- release 0.3 ---------------------------------------------------------------------------

    PAGED_STATE: Final = 3
    """Snapshots store large mappings in pages, and their digests are computed in short steps.

    A call with too many events publishes a gap instead. Mass expirations, including those at the
    end of a session, are spread over several entries.
    """
    BOUNDED_ANSWERS: Final = 3
    """A write is rolled back if its result exceeds 32 MiB."""

    UPGRADES: Final = 4
    """An object can be upgraded to a new class. The log records the citizens' Python version."""

    TIMERS: Final = 5
    """Deployed objects can set timers."""
    COLLECTIONS: Final = 5
    """Lists and sets."""
    QUEUE_JOBS: Final = 5
    """Queues have delays, dead items and results."""
    SHARED_LOCKS: Final = 5
    """Several sessions can share a lock."""
    COUNTER_SET: Final = 5
    """Counters have a `set` method."""
    NOTIFY_OWNERS_ONLY: Final = 5
    """The end of a session is reported only to objects in which it still owns something."""
    END_BEFORE_SERVING: Final = 5
    """An ended session's grants pass to others only after all its requests have ended.

    Otherwise, one of those requests could receive them.
    """

    LARGE_VALUES: Final = 6
    """Citizens store large values outside the log."""

    QUEUE_UNTAKE: Final = 7
    """Queues have an `untake` method, which returns an item as if it had never been taken."""

    # -- release 0.4 ---------------------------------------------------------------------------

    WALL_CLOCK: Final = 8
    """The log records the leader's wall clock, for `Context.now` and `Context.uuid`."""
    NO_NESTED_CALLS: Final = 8
    """Using a handle in a replicated method raises. Older entries replay as they originally ran."""
    FIELDS_BY_NAME: Final = 8
    """Upgrades and call arguments match fields by name.

    Upgrades also match moved classes and check timer arguments.
    """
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
    """A timer's delay can be a float or a `timedelta`."""
    SHARED_CLASSES: Final = 9
    """When a class arrives, the classes that it refers to are added to the catalog.

    Below this level, it keeps private copies of any that had not already arrived.
    """
    BYTE_PAGES: Final = 9
    """Paged reads of maps and sets can be limited by bytes."""
    QUEUE_CONFIRM: Final = 9
    """Queues have `claim` and `confirm`, so an unreceived delivery does not count as an attempt."""
    QUEUE_REMOVE: Final = 9
    """Queues have `remove` and `cancel_unless_id` methods."""
    KEPT_REQUESTS: Final = 9
    """A queue can retain a request's result for a specified time."""
    ARCHIVE_PARTS: Final = 9
    """All citizens can append to an archived log file that is split into parts.

    Below this level, each write to a URL is a whole file.
    """

    # -- release 0.6 ---------------------------------------------------------------------------

    DURABLE_ACTORS: Final = 10
    """Durable actor stores exist, and programs and methods can send messages."""

    # -- release 0.8 ---------------------------------------------------------------------------

    LONG_TURNS: Final = 11
    """Hosts can stop actor turns. A periodic timer that always fails does not fill its store."""
    HOST_ALARMS: Final = 11
    """Hosts can raise alarms with their store's `note_alarm` method."""
    DISMISSED_HOSTS: Final = 11
    """Hosts can be told to leave with their store's `dismiss` and `evict` methods."""
    RETIRED_TARGETS: Final = 11
    """Messages to a retired object or group become dead letters, even if its name is reused."""
    HOLD: Final = 11
    """A restored island can be held: no host runs, no timer fires and no message is delivered."""
    UPGRADE_HISTORY: Final = 11
    """A deployed object records its former classes and its migrations."""

    # -- release 0.9 ---------------------------------------------------------------------------

    STREAMED_SNAPSHOTS: Final = 12
    """A citizen can send and read a large snapshot while it is being written."""
    ACTOR_ITEMS: Final = 12
    """Durable actor stores hold collection items."""
    WORKFLOWS: Final = 12
    """Durable actor stores hold runs."""
    QUOTA: Final = 12
    """An island can have a quota, and rejects growth while the log marks it as full."""
    CONTEXT_KINDS: Final = 12
    """`context` takes the kind of context that the method expects."""

    CHECKED_DELETIONS: Final = 13
    """`delete_run` returns which run it removed and the length of that run's journal."""
    RESTARTED_STEPS: Final = 13
    """Hosts can restart a step."""

    # -- release 0.10 --------------------------------------------------------------------------

    JOURNALS_2: Final = 14
    """New journals use version 2.

    The store retains a run's late outcomes and unread signals, and supports continue-as-new and
    retrying from a step. Runs hold their idempotency keys and children. The number of failed runs
    per periodic timer is limited.
    """

    # -- release 0.11 --------------------------------------------------------------------------

    LONG_STEPS: Final = 15
    """The store records step checkpoints and the attempts of detached steps."""
    RUN_VALUES: Final = 15
    """Runs refer to large values."""

    # -- release 0.12 --------------------------------------------------------------------------

    LIMITS: Final = 16
    """The store enforces limits on a group's runs and step attempts."""
    LATEST_OUTPUT: Final = 16
    """The store can return runs together with their latest output."""
    ORDERED_RETRIES: Final = 16
    """A retry resends all signals at once, including those that were in flight."""
    CRON: Final = 16
    """Durable actor timers can use cron expressions."""
    FAMILIES: Final = 16
    """A run knows its parent and its children."""

    # -- release 0.13 --------------------------------------------------------------------------

    JOURNALS_3: Final = 17
    """New journals use version 3."""
    TABLE_DIGESTS: Final = 17
    """The digest of a call with a pyarrow, polars or pandas table includes a content digest."""
    STORED_CALLS: Final = 17
    """The store can list all timers with their arguments."""
    STEP_DEATHS: Final = 17
    """The store counts a detached step's deaths at the same checkpoint, and has the `END` order."""
    CHANGED_KEEPING: Final = 17
    """A change to `keep_runs_s` also applies to runs that already ended."""
    RETRIED_CHILDREN: Final = 17
    """The store counts run retries and lets a step retry a failed child."""
    NEW_KEYS: Final = 17
    """A retry can give steps new idempotency keys.

    The store lists the keys that a step holds and the runs that it started.
    """
    DRAINED_STEPS: Final = 17
    """The store tracks which attempts are on draining nodes."""
    TASK_ORIGINS: Final = 17
    """Handles that a step passes to a Ray task can identify that step."""
    REPEATED_MESSAGES: Final = 17
    """A host learns which of a slot's messages were pending when its previous owner died."""
    LOST_SIGNALS: Final = 17
    """A signal from a method to an unknown run becomes a dead letter."""
    QUEUED_ACTORS: Final = 17
    """The store reports which actors have a step queued behind a full limit."""
    SHARED_PLACES: Final = 17
    """A run can share its parent's place under `max_runs`."""
    SUMMED_TABLES: Final = 17
    """The run expiry and holdings tables contribute their sums to digests, as other tables do."""
    STATE_FILE: Final = 17
    """Citizens can copy the rows of a state file, so a stored island's citizens may use one."""
    DROPPED_OUTPUT: Final = 17
    """A run that has continued as new drops its oldest output instead of exceeding its limit."""
    STORED_KEYS: Final = 17
    """The log records whether the island is stored. If so, only its quota limits the keys."""
    RETIRED_KEYS: Final = 17
    """The idempotency keys of a retired object are removed over several entries."""
    ADMISSION: Final = 17
    """Limits admit by priority and tenant, can cap each tenant, take any period, and can stop."""
    PINNED_RUNS: Final = 17
    """The store tracks each run's code version and retains the deployments that runs need."""
    FAILURE_HANDLERS: Final = 17
    """The store counts run failures and sends a message for each to the `on_failure` handler."""
    RETENTION: Final = 17
    """Failed runs and idle actors can be deleted after a retention period."""
    RUN_ATTRIBUTES: Final = 17
    """A run can have a tenant, a priority and tags."""
    RUN_SEARCH: Final = 17
    """The store can search runs by filter, and modify a run only if it is unchanged since then."""

    # -- release 0.14 --------------------------------------------------------------------------

    DEPENDENT_RUNS: Final = 18
    """Retries, deletions and cancellations respect a run's family and version."""
    EXISTING_ACTORS: Final = 18
    """A query can opt out of creating its actor."""
    SIGNAL_KEYS: Final = 18
    """A signal's idempotency key lasts as long as its run."""
    KEPT_RETENTION: Final = 18
    """A shorter retention period takes effect only after its deployment succeeds.

    Periods can also be set without a deployment, and the store counts the resulting deletions.
    """
    WALL_CLOCK_RATES: Final = 18
    """Rate limits follow the wall clock and use a few dozen rows per period."""
    DETACHED_CALLEES: Final = 18
    """The store tracks the runs and actors that detached steps are waiting for."""
    SEARCH_BY_END: Final = 18
    """The store can search runs by end time and by ID."""
    SOURCE: Final = 18
    """A group of durable actors can include its application's files."""
    JOURNALS_4: Final = 18
    """New journals use version 4."""
    INLINE_PARTS: Final = 18
    """A run's record holds its journal if that is short, plus its version and time once it ends."""
    FEWER_READS: Final = 18
    """A host reads an actor together with its new run, and events carry small results inline."""
    CHECKED_STATES: Final = 18
    """A commit identifies the states that its host read. A replica whose states differ rejects
    it.
    """
    RECEIPTS: Final = 18
    """The store drops replies that a caller received even while an earlier call is still
    pending.
    """

    # -- release 0.15 --------------------------------------------------------------------------

    ERASURE: Final = 19
    """The store can erase an actor along with its runs, messages and idempotency key results."""
    LIVE_QUERIES: Final = 19
    """A class can have live queries. Hosts of earlier releases would treat them as ordinary
    ones.
    """
    NAMED_FIELDS: Final = 19
    """Start, commit, claim, retry and delete are each one operation with named optional fields."""
    EARLY_ACTIVATIONS: Final = 19
    """A run's start and its first activation can share a commit.

    The host does not need to read an actor that the start creates.
    """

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
    """Snapshots record the latest erasure's position.

    All citizens overwrite the data that they delete from their files.
    """
    JOINED_STARTS: Final = 20
    """A start can return the open run of its method instead of creating one."""
    MISSED_SCHEDULES: Final = 20
    """A schedule has a policy for missed times, and follows a clock that is set far back."""
    SIGNAL_BACKLOGS: Final = 20
    """The signals for a queued or paused run can use only half of the free message capacity."""
    ERASED_WORK: Final = 20
    """An erasure fences the actor's running steps, marks its queued runs, and finds hashed keys.

    A start that a method sends with an erased ID becomes a dead letter.
    """

    # -- release 0.17 --------------------------------------------------------------------------

    JOINABLE_RUNS: Final = 21
    """A start joins no run that is being cancelled, and can opt out of runs that have started."""
    REPLACED_SCHEDULES: Final = 21
    """A replaced schedule's missed times count as skipped, and a host can read one actor's
    schedules.
    """
    REFUSALS: Final = 21
    """A journal records the refusals that failed an attempt, and the step then asks again."""
    RATE_LIMITERS: Final = 21
    """An island can have rate limiters."""

    # -- release 0.18 --------------------------------------------------------------------------

    THIRD_RELAY: Final = 22
    """An island with at least five voters can have a second deputy."""
    KEPT_LEASES: Final = 22
    """A lease that is kept alive outlasts its session."""
    LAPSING_OFFERS: Final = 22
    """A queue or a rate limiter passes over a waiter that does not claim its offer in time."""
    CREATED_ACTORS: Final = 22
    """A durable actor can be created with its own constructor arguments."""
    SEVERAL_QUOTAS: Final = 22
    """A rate limiter can have several quotas, settlements, pauses, and keys that are not strings.

    A full island limits the number of its keys.
    """
    RECORDED_RESTARTS: Final = 22
    """The log records where its wall clock was read, so rate limits can recognize a restart."""

    # -- release 0.19 --------------------------------------------------------------------------

    FUNCTION_TEXT: Final = 23
    """Pickled functions include their source text, so other Python versions can run them."""
    PORTABLE_DIGESTS: Final = 23
    """Equal values have the same digest on every Python version, however they were built."""
    WAITING_CREATIONS: Final = 23
    """A host's read of a missing actor can report that a message is about to create it."""
    STEP_NOTES: Final = 23
    """A step's attempt can leave notes about its calls for later attempts."""
    TURN_KEYS: Final = 23
    """A method's calls have automatic idempotency keys."""
    LARGE_CALLS: Final = 23
    """An actor's call can have large arguments, and its stored reply can be a large value."""
    PACKED_ITEMS: Final = 23
    """A turn's large item changes are stored in large values, and the log has only pointers."""
    FIELD_TYPES: Final = 23
    """A deployment records its fields' annotations, and hosts check old values after a change."""
    EQUAL_HANDLES: Final = 23
    """In a replicated method, handles of methods, objects and groups compare by their target."""
    STATE_BUFFERS: Final = 23
    """An actor's arrays, tensors and large bytes are stored in chunks, outside its pickle."""
    INLINE_VALUES: Final = 23
    """A large map's small values are stored with their keys."""
    EARLIER_HOSTS: Final = 23
    """A host that predates the level takes over no slots, unless it has joined again."""
    LEASE_DOWNTIME: Final = 23
    """Downtime counts toward a kept lease whose holder does not renew it afterward."""
    DELAYED_LISTS: Final = 23
    """A query lists a queue's delayed items."""
    DEATH_TIMES: Final = 23
    """A dead message records when it died."""
    PENDING_REQUESTS: Final = 23
    """A query reports the cancellation and the signals that a run has yet to receive."""
