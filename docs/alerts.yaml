# Alert rules for Prometheus. The metrics are described in metrics.md.
# The rules work with scrape intervals up to one minute, which is Prometheus's default.
groups:
  - name: paxos_ray
    rules:
      - alert: IslandDown
        expr: ray_paxos_ray_health == 2
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Island {{ $labels.island }} is down, so writes are blocked. Run `paxos-ray status` to see why."
      - alert: IslandWithoutMajority
        expr: 2 * ray_paxos_ray_voters_missing >= ray_paxos_ray_voters
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Island {{ $labels.island }}: half or more of the voters are not responding, so writes are blocked."
      - alert: IslandNotWhole
        expr: ray_paxos_ray_shaped == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Island {{ $labels.island }}: a citizen cannot be replaced. Run `paxos-ray status` to see why."
      - alert: IslandWithoutCoordinator
        expr: max by (island) (max_over_time(ray_paxos_ray_citizens[1h])) unless max by (island) (ray_paxos_ray_citizens)
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Island {{ $labels.island }} was shut down, or its coordinator cannot be started."
      - alert: HeadUnreachable
        expr: ray_paxos_ray_alarms{kind=~"head_unreachable"} > 0
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: "Island {{ $labels.island }} cannot reach Ray's head, so no process can be replaced. Bring the head back, and do not stop any process or node until then."
      - alert: IslandRefusesCalls
        # `for` is as long as the range, so that a single burst does not fire.
        expr: rate(ray_paxos_ray_calls_refused_total[3m]) > 0
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "Island {{ $labels.island }} is overloaded and is rejecting calls."
      - alert: CitizenBehind
        expr: ray_paxos_ray_lag_entries > 10000
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Island {{ $labels.island }}: citizen {{ $labels.citizen }} is falling behind in applying the log."
      - alert: DiskTooSlow
        expr: ray_paxos_ray_storage_lag_entries > 10000
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Island {{ $labels.island }}: citizen {{ $labels.citizen }}'s disk cannot keep up."
      - alert: ArchiveBehind
        expr: ray_paxos_ray_archive_lag_seconds > 10
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Island {{ $labels.island }}: the archive is {{ $value }} s behind or cannot be written."
      - alert: MethodDoesNotReturn
        expr: ray_paxos_ray_method_stuck_seconds > 30
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: "Island {{ $labels.island }}: a method has not returned for {{ $value }} s and is blocking other calls. Run `paxos-ray status` to identify it."
      - alert: ReplicasDisagree
        # The second part is for a divergence before the first scrape, which is no increase.
        expr: >-
          increase(ray_paxos_ray_divergences_total[1h]) > 0
          or (ray_paxos_ray_divergences_total > 0 unless ray_paxos_ray_divergences_total offset 1h)
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: "Island {{ $labels.island }}: a method is not deterministic, so acknowledged data may be lost. Run `paxos-ray status` to identify the object, then fix its class and upgrade it."
      - alert: ActorsWithoutHost
        expr: ray_paxos_ray_actor_slots_without_host > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Island {{ $labels.island }}: some actors in group {{ $labels.group }} have no host, so their calls are waiting. Run `paxos-ray status` to see why."
      - alert: ActorsStalled
        expr: ray_paxos_ray_actor_stalled > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Island {{ $labels.island }}: work in group {{ $labels.group }} is stalled. Run `paxos-ray status` to see why."
      - alert: HostsMissing
        expr: ray_paxos_ray_actor_hosts_missing > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Island {{ $labels.island }}: {{ $value }} hosts of group {{ $labels.group }} have not started. Run `paxos-ray status`, and check the cluster's free resources."
      - alert: MigrationFailed
        expr: ray_paxos_ray_actor_migrations_failed > 0
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: "Island {{ $labels.island }}: a migration in group {{ $labels.group }} has failed, so some actors cannot be called. Run `paxos-ray status` to see the error, then deploy a fixed function."
      - alert: DeadMessages
        expr: ray_paxos_ray_messages_dead > 0
        for: 10s
        labels: { severity: warning }
        annotations:
          summary: "Island {{ $labels.island }}: {{ $value }} messages to {{ $labels.group }} are dead. Run `paxos-ray messages dead` to see their errors, then revive or drop them."
      - alert: RunsFailed
        # Failures in a minute. To tolerate some, raise the 0. The `max` joins the series of a
        # restarted coordinator to those of the former one.
        expr: 60 * rate((max by (island, group) (ray_paxos_ray_run_failures_total))[10m:1m]) > 0
        for: 10s
        labels: { severity: warning }
        annotations:
          summary: "Island {{ $labels.island }}: runs in group {{ $labels.group }} are failing at {{ $value | humanize }} per minute. Run `paxos-ray runs ls --state failed` to see their errors."
      - alert: RunsPaused
        expr: ray_paxos_ray_runs{state="paused"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Island {{ $labels.island }}: {{ $value }} runs in group {{ $labels.group }} are paused and are blocking their actors. Run `paxos-ray runs ls --state paused` to see why, then deploy compatible code or cancel them with --force."
      - alert: MessagesNearLimit
        expr: ray_paxos_ray_messages_fill_ratio >= 0.5
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Island {{ $labels.island }}: the backlog for {{ $labels.group }} has reached at least half of its limit. At the limit, sending fails."
      - alert: IslandFull
        expr: ray_paxos_ray_full > 0
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: "Island {{ $labels.island }} has reached its quota, so calls that add data are rejected. Delete data, or raise the quota with `paxos-ray quota`."
      - alert: StateNearQuota
        expr: ray_paxos_ray_state_bytes / (ray_paxos_ray_quota_bytes > 0) >= 0.8
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Island {{ $labels.island }} is using at least 80% of its quota. Run `paxos-ray quota` to list the largest objects."
      - alert: DiskNearlyFull
        # The second part spares a small island on a large disk that others have filled.
        expr: >-
          ray_paxos_ray_free_disk_bytes < 0.2 * ray_paxos_ray_disk_bytes
          and ray_paxos_ray_free_disk_bytes < ray_paxos_ray_storage_bytes + 0.05 * ray_paxos_ray_disk_bytes
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Island {{ $labels.island }}: citizen {{ $labels.citizen }}'s disk is nearly full. Expand it or free some space before writes are blocked."
      - alert: MemoryShort
        expr: ray_paxos_ray_free_memory_bytes < ray_paxos_ray_memory_bytes
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Island {{ $labels.island }}: citizen {{ $labels.citizen }}'s node has less free memory than the citizen uses. Run `paxos-ray status` for advice."
      - alert: AlarmActive
        # Covers the kinds of alarms that the rules above do not. operations.md lists them all.
        expr: >-
          ray_paxos_ray_alarms{kind=~"children_blocked|step_without_node|step_blocked|step_dying|class_problem|host_start_failed|environment_lost|link_broken|government_unstable|replica_slow|install_failed|file_unusable|foreign_files|scrub_overdue|buffer_filling|spot_majority|island_held|mixed_releases|python_needed|release_too_old"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Island {{ $labels.island }} has an active {{ $labels.kind }} alarm. Run `paxos-ray status` for details."
