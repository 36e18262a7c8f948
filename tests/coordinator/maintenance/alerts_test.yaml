# For `promtool test rules`: each alert fires at Prometheus's default intervals of one minute.
rule_files: [../../../docs/alerts.yaml]
evaluation_interval: 1m
tests:
  - name: an island is degraded, and then down
    interval: 1m
    input_series:
      - { series: 'ray_paxos_ray_health{island="shop"}', values: 1 1 2 2 2 }
    promql_expr_test:
      - expr: count(ALERTS{alertname="IslandDown", alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count(ALERTS{alertname="IslandDown", alertstate="firing"})
        eval_time: 3m
        exp_samples: [{ value: 1 }]

  - name: two of three voters are missing
    interval: 1m
    input_series:
      - { series: 'ray_paxos_ray_voters{island="shop"}', values: 3x5 }
      - { series: 'ray_paxos_ray_voters_missing{island="shop"}', values: 1 1 2 2 2 }
    promql_expr_test:
      - expr: count(ALERTS{alertname="IslandWithoutMajority", alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count(ALERTS{alertname="IslandWithoutMajority", alertstate="firing"})
        eval_time: 3m
        exp_samples: [{ value: 1 }]

  - name: a citizen is not replaced
    interval: 1m
    input_series:
      - { series: 'ray_paxos_ray_shaped{island="shop"}', values: 1 0 0 0 }
    promql_expr_test:
      - expr: count(ALERTS{alertname="IslandNotWhole", alertstate="firing"})
        eval_time: 3m
        exp_samples: [{ value: 1 }]

  - name: the metrics end
    interval: 1m
    input_series:
      - { series: 'ray_paxos_ray_citizens{island="shop"}', values: 3 3 stale }
    promql_expr_test:
      - expr: count(ALERTS{alertname="IslandWithoutCoordinator", alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count(ALERTS{alertname="IslandWithoutCoordinator", alertstate="firing"})
        eval_time: 4m
        exp_samples: [{ value: 1 }]

  - name: calls are refused for minutes, and a scrape fails
    interval: 1m
    input_series:
      - { series: 'ray_paxos_ray_calls_refused_total{island="shop"}', values: 0 0 5 9 _ 20 25 30 }
    promql_expr_test:
      - expr: count(ALERTS{alertname="IslandRefusesCalls", alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ value: 1 }]

  - name: calls are refused once
    interval: 1m
    input_series:
      - { series: 'ray_paxos_ray_calls_refused_total{island="shop"}', values: 0 0 5x8 }
    promql_expr_test:
      - expr: count(ALERTS{alertname="IslandRefusesCalls", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count(ALERTS{alertname="IslandRefusesCalls", alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: count(ALERTS{alertname="IslandRefusesCalls", alertstate="firing"})
        eval_time: 6m
        exp_samples: []

  - name: a citizen is behind
    interval: 1m
    input_series:
      - { series: 'ray_paxos_ray_lag_entries{island="shop", citizen="a"}', values: 0 20000 20000 }
    promql_expr_test:
      - expr: count(ALERTS{alertname="CitizenBehind", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ value: 1 }]

  - name: a disk is slow
    interval: 1m
    input_series:
      - { series: 'ray_paxos_ray_storage_lag_entries{island="shop", citizen="a"}', values: 0 20000 20000 }
    promql_expr_test:
      - expr: count(ALERTS{alertname="DiskTooSlow", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ value: 1 }]

  - name: the archive cannot be written
    interval: 1m
    input_series:
      - { series: 'ray_paxos_ray_archive_lag_seconds{island="shop"}', values: 0 50 110 }
    promql_expr_test:
      - expr: count(ALERTS{alertname="ArchiveBehind", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ value: 1 }]

  - name: a method hangs
    interval: 1m
    input_series:
      - { series: 'ray_paxos_ray_method_stuck_seconds{island="shop"}', values: 0 50 110 }
    promql_expr_test:
      - expr: count(ALERTS{alertname="MethodDoesNotReturn", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ value: 1 }]

  - name: replicas diverge
    interval: 1m
    input_series:
      - { series: 'ray_paxos_ray_divergences_total{island="shop"}', values: 0x70 1x70 }
    promql_expr_test:
      - expr: count(ALERTS{alertname="ReplicasDisagree", alertstate="firing"})
        eval_time: 70m
        exp_samples: []
      - expr: count(ALERTS{alertname="ReplicasDisagree", alertstate="firing"})
        eval_time: 72m
        exp_samples: [{ value: 1 }]
      - expr: count(ALERTS{alertname="ReplicasDisagree", alertstate="firing"})
        eval_time: 140m
        exp_samples: []

  - name: replicas diverge before the first scrape
    interval: 1m
    input_series:
      - { series: 'ray_paxos_ray_divergences_total{island="shop"}', values: 1x70 }
    promql_expr_test:
      - expr: count(ALERTS{alertname="ReplicasDisagree", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ value: 1 }]
      - expr: count(ALERTS{alertname="ReplicasDisagree", alertstate="firing"})
        eval_time: 70m
        exp_samples: []

  - name: slots have no host
    interval: 1m
    input_series:
      - { series: 'ray_paxos_ray_actor_slots_without_host{island="shop", group="carts"}', values: 0 128 128 }
    promql_expr_test:
      - expr: count(ALERTS{alertname="ActorsWithoutHost", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ value: 1 }]

  - name: a host does not start
    interval: 1m
    input_series:
      - { series: 'ray_paxos_ray_actor_hosts_missing{island="shop", group="carts"}', values: 0 1x6 }
    promql_expr_test:
      - expr: count(ALERTS{alertname="HostsMissing", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{ value: 1 }]

  - name: a migration fails
    interval: 1m
    input_series:
      - { series: 'ray_paxos_ray_actor_migrations_failed{island="shop", group="carts"}', values: 0 1 1 }
    promql_expr_test:
      - expr: count(ALERTS{alertname="MigrationFailed", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ value: 1 }]

  - name: a method hangs
    interval: 1m
    input_series:
      - { series: 'ray_paxos_ray_actor_stalled{island="shop", group="carts"}', values: 0 1 1 }
    promql_expr_test:
      - expr: count(ALERTS{alertname="ActorsStalled", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ value: 1 }]

  - name: messages die
    interval: 1m
    input_series:
      - { series: 'ray_paxos_ray_messages_dead{island="shop", group="carts"}', values: 0 3 3 }
    promql_expr_test:
      - expr: count(ALERTS{alertname="DeadMessages", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ value: 1 }]

  - name: messages pile up
    interval: 1m
    input_series:
      - { series: 'ray_paxos_ray_messages_fill_ratio{island="shop", group="carts"}', values: 0.1 0.6 0.6 }
    promql_expr_test:
      - expr: count(ALERTS{alertname="MessagesNearLimit", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ value: 1 }]

  - name: the state grows until IslandFull
    interval: 1m
    input_series:
      - { series: 'ray_paxos_ray_full{island="shop"}', values: 0 1 1 }
    promql_expr_test:
      - expr: count(ALERTS{alertname="IslandFull", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ value: 1 }]

  - name: the state grows until StateNearQuota
    interval: 1m
    input_series:
      - { series: 'ray_paxos_ray_state_bytes{island="shop"}', values: 10 85 85 }
      - { series: 'ray_paxos_ray_quota_bytes{island="shop"}', values: 100 100 100 }
    promql_expr_test:
      - expr: count(ALERTS{alertname="StateNearQuota", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ value: 1 }]

  - name: only a large island causes DiskNearlyFull while a tenth is free
    interval: 1m
    input_series:
      - { series: 'ray_paxos_ray_disk_bytes{island="shop"}', values: 100 100 100 }
      - { series: 'ray_paxos_ray_free_disk_bytes{island="shop"}', values: 30 10 10 }
      - { series: 'ray_paxos_ray_storage_bytes{island="shop"}', values: 60 80 80 }
      - { series: 'ray_paxos_ray_disk_bytes{island="small"}', values: 100 100 100 }
      - { series: 'ray_paxos_ray_free_disk_bytes{island="small"}', values: 30 10 10 }
      - { series: 'ray_paxos_ray_storage_bytes{island="small"}', values: 1 1 1 }
    promql_expr_test:
      - expr: count by (island) (ALERTS{alertname="DiskNearlyFull", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ labels: '{island="shop"}', value: 1 }]

  - name: the state grows until MemoryShort
    interval: 1m
    input_series:
      - { series: 'ray_paxos_ray_memory_bytes{island="shop"}', values: 10 60 60 }
      - { series: 'ray_paxos_ray_free_memory_bytes{island="shop"}', values: 90 40 40 }
    promql_expr_test:
      - expr: count(ALERTS{alertname="MemoryShort", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ value: 1 }]

  - name: RunsFailed fires for new failures, and ends although the runs are kept
    interval: 1m
    input_series:
      - { series: 'ray_paxos_ray_run_failures_total{island="shop", group="a"}', values: 0 1x19 2501x5 }
      - { series: 'ray_paxos_ray_run_failures_total{island="shop", group="b"}', values: 7x26 }
    promql_expr_test:
      - expr: count(ALERTS{alertname="RunsFailed", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ value: 1 }]
      - expr: count(ALERTS{alertname="RunsFailed", alertstate="firing"})
        eval_time: 15m
        exp_samples: []
      - expr: count(ALERTS{alertname="RunsFailed", alertstate="firing"})
        eval_time: 23m
        exp_samples: [{ value: 1 }]

  - name: RunsFailed counts only the new failures when the coordinator is restarted
    interval: 1m
    input_series:
      - { series: 'ray_paxos_ray_run_failures_total{island="shop", group="a", WorkerId="1"}', values: 5 5 stale }
      - { series: 'ray_paxos_ray_run_failures_total{island="shop", group="a", WorkerId="2"}', values: _ _ _ 6x3 }
      - { series: 'ray_paxos_ray_run_failures_total{island="shop", group="b", WorkerId="1"}', values: 5 5 stale }
      - { series: 'ray_paxos_ray_run_failures_total{island="shop", group="b", WorkerId="2"}', values: _ _ _ 5x3 }
    promql_expr_test:
      - expr: count by (group) (ALERTS{alertname="RunsFailed", alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: '{group="a"}', value: 1 }]

  - name: only paused runs cause RunsPaused
    interval: 1m
    input_series:
      - { series: 'ray_paxos_ray_runs{island="shop", state="paused"}', values: 0 1 1 }
      - { series: 'ray_paxos_ray_runs{island="shop", state="waiting"}', values: 5 5 5 }
    promql_expr_test:
      - expr: count(ALERTS{alertname="RunsPaused", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ value: 1 }]

  - name: HeadUnreachable fires only for its own kind of alarm
    interval: 1m
    input_series:
      - { series: 'ray_paxos_ray_alarms{island="shop", kind="head_unreachable"}', values: 0 1x3 }
      - { series: 'ray_paxos_ray_alarms{island="shop", kind="run_failed"}', values: 1x4 }
    promql_expr_test:
      - expr: count by (kind) (ALERTS{alertname="HeadUnreachable", alertstate="firing"})
        eval_time: 3m
        exp_samples: [{ labels: '{kind="head_unreachable"}', value: 1 }]

  - name: AlarmActive skips the kinds that have their own rule
    interval: 1m
    input_series:
      - { series: 'ray_paxos_ray_alarms{island="shop", kind="step_dying"}', values: 0 1x8 }
      - { series: 'ray_paxos_ray_alarms{island="shop", kind="run_failed"}', values: 1x9 }
      - { series: 'ray_paxos_ray_alarms{island="shop", kind="island_held"}', values: 0x9 }
    promql_expr_test:
      - expr: count by (kind) (ALERTS{alertname="AlarmActive", alertstate="firing"})
        eval_time: 7m
        exp_samples: [{ labels: '{kind="step_dying"}', value: 1 }]
