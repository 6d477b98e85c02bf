# promtool test rules distcron.tests.yml
rule_files: [distcron.rules.yml]
evaluation_interval: 1m

tests:
  - name: nothing fires while all is well
    interval: 1m
    input_series:
      - {series: 'up{job="distcron"}', values: '1x60'}
      - {series: 'distcron_database_up{job="distcron"}', values: '1x60'}
      - {series: 'distcron_health_problems{job="distcron", check="no_nodes"}', values: '0x60'}
      - {series: 'distcron_node_heartbeat_timestamp_seconds{node="web-1"}', values: '-5+60x60'}
      - {series: 'distcron_node_tick_lag_seconds{node="web-1"}', values: '0.01x60'}
      - {series: 'distcron_health_problems{check="invalid"}', values: '0x60'}
      - {series: 'distcron_health_problems{check="blocked"}', values: '0x60'}
      - {series: 'distcron_health_problems{check="undelivered"}', values: '0x60'}
      - {series: 'distcron_health_problems{check="cannot_alert"}', values: '0x60'}
      - {series: 'distcron_health_problems{check="overdue"}', values: '0x60'}
      - {series: 'distcron_runs_total{schedule="close", outcome="lost"}', values: '7x60'}
      - {series: 'distcron_task_runs_total{task="shop.tasks.send", outcome="lost"}', values: '7x60'}
      - {series: 'distcron_task_failing{task="shop.tasks.send"}', values: '0x60'}
      - {series: 'distcron_lease_lost_total{node="web-1"}', values: '2x60'}
      - {series: 'distcron_locks{verdict="stuck"}', values: '0x60'}
      - {series: 'distcron_lock_level_up{level="standard"}', values: '1x60'}
      - {series: 'distcron_schedule_failures_in_a_row{schedule="close"}', values: '2x60'}
      - {series: 'distcron_start_lag_seconds_bucket{job="distcron", le="0.128"}', values: '0+100x60'}
      - {series: 'distcron_start_lag_seconds_bucket{job="distcron", le="+Inf"}', values: '0+100x60'}
      - {series: 'distcron_schedule_silent_timestamp_seconds{schedule="close"}', values: '7200x60'}
      - {series: 'distcron_redis_check_ok{check="eviction", redis="distcron"}', values: '1x60'}
      - {series: 'distcron_node_clock_offset_seconds{node="web-1"}', values: '-0.02x60'}
    promql_expr_test:
      - {expr: 'count(ALERTS) or vector(0)', eval_time: 60m, exp_samples: [{value: 0}]}

  - name: no node is alive
    interval: 1m
    input_series:
      - {series: 'distcron_health_problems{job="distcron", check="no_nodes"}', values: '0 1x9'}
    alert_rule_test:
      - {eval_time: 0m, alertname: NoNodeAlive, exp_alerts: []}
      - eval_time: 3m
        alertname: NoNodeAlive
        exp_alerts:
          - exp_labels: {severity: critical, job: distcron}
            exp_annotations:
              summary: No scheduler node is alive. Schedules are not running.
              runbook: BASE/docs/how-to/runbooks.md#nonodealive

  - name: the others fire, each for its reason
    interval: 1m
    input_series:
      - {series: 'distcron_database_up{job="distcron"}', values: '0x60'}
      - {series: 'distcron_node_heartbeat_timestamp_seconds{node="web-1"}', values: '0x60'}
      - {series: 'distcron_node_tick_lag_seconds{node="web-2"}', values: '30x60'}
      - {series: 'distcron_health_problems{check="overdue"}', values: '4x60'}
      - {series: 'distcron_health_problems{check="invalid"}', values: '1x60'}
      - {series: 'distcron_health_problems{check="blocked"}', values: '1x60'}
      - {series: 'distcron_health_problems{check="undelivered"}', values: '1x60'}
      - {series: 'distcron_health_problems{check="cannot_alert"}', values: '1x60'}
      - {series: 'distcron_health_problems{check="locks_unavailable"}', values: '1x60'}
      - {series: 'distcron_health_problems{check="locks_unavailable", instance="b"}', values: '1x60'}
      - {series: 'distcron_runs_total{schedule="close", outcome="lost"}', values: '7x50 8x9'}
      - {series: 'distcron_task_runs_total{task="shop.tasks.send", outcome="lost"}', values: '7x50 8x9'}
      - {series: 'distcron_task_failing{task="shop.tasks.send"}', values: '1x60'}
      - {series: 'distcron_lease_lost_total{node="web-1"}', values: '2x50 3x9'}
      - {series: 'distcron_locks{verdict="stuck"}', values: '1x60'}
      - {series: 'distcron_lock_level_up{level="standard"}', values: '0x60'}
      - {series: 'distcron_schedule_failures_in_a_row{schedule="close"}', values: '3x60'}
      - {series: 'distcron_start_lag_seconds_bucket{job="distcron", le="4.096"}', values: '0+90x60'}
      - {series: 'distcron_start_lag_seconds_bucket{job="distcron", le="8.192"}', values: '0+100x60'}
      - {series: 'distcron_start_lag_seconds_bucket{job="distcron", le="+Inf"}', values: '0+100x60'}
      - {series: 'distcron_schedule_silent_timestamp_seconds{schedule="close"}', values: '1800x60'}
      - {series: 'distcron_redis_check_ok{check="eviction", redis="distcron"}', values: '0x60'}
      - {series: 'distcron_node_clock_offset_seconds{node="web-1"}', values: '-3x60'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 55m
        exp_samples:
          - {labels: '{alertname="MetricsSilent"}', value: 1}
          - {labels: '{alertname="TickStale"}', value: 2}
          - {labels: '{alertname="OverdueRuns"}', value: 1}
          - {labels: '{alertname="InvalidSchedules"}', value: 1}
          - {labels: '{alertname="BlockedSchedules"}', value: 1}
          - {labels: '{alertname="AlertsUndelivered"}', value: 1}
          - {labels: '{alertname="NodeCannotAlert"}', value: 1}
          - {labels: '{alertname="LostRuns"}', value: 2}
          - {labels: '{alertname="LeasesLost"}', value: 1}
          - {labels: '{alertname="StuckLock"}', value: 1}
          - {labels: '{alertname="LocksUnavailable"}', value: 2}
          - {labels: '{alertname="FailureStreak"}', value: 1}
          - {labels: '{alertname="TaskFailing"}', value: 1}
          - {labels: '{alertname="LagP99"}', value: 1}
          - {labels: '{alertname="ScheduleSilent"}', value: 1}
          - {labels: '{alertname="RedisEvictionPolicy"}', value: 1}
          - {labels: '{alertname="ClockSkew"}', value: 1}

  - name: schedules that wait their turn or for maintenance do not alert
    interval: 1m
    input_series:
      - {series: 'distcron_schedules_overdue{instance="a"}', values: '4x10'}
      - {series: 'distcron_health_problems{check="overdue"}', values: '0x10'}
    alert_rule_test:
      - {eval_time: 10m, alertname: OverdueRuns, exp_alerts: []}
