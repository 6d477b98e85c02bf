# Alert rules for distcron. Copy to /etc/prometheus/, list the file under rule_files, and replace
# BASE in the runbook links with the URL of your documentation. For the metrics and the scrape
# configuration, see docs/how-to/monitoring.md.
#
#   promtool check rules distcron.rules.yml
#   promtool test rules distcron.tests.yml
groups:
  - name: distcron
    rules:
      - alert: NoNodeAlive
        expr: min by (job) (distcron_health_problems{check="no_nodes"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No scheduler node is alive. Schedules are not running.
          runbook: BASE/docs/how-to/runbooks.md#nonodealive

      - alert: MetricsSilent
        expr: up{job="distcron"} == 0 or distcron_database_up == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The web process or its database is unreachable, so no other alert can fire.
          runbook: BASE/docs/how-to/runbooks.md#metricssilent

      - alert: TickStale
        expr: time() - distcron_node_heartbeat_timestamp_seconds > 20 or distcron_node_tick_lag_seconds > 5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.node }} is hung or is slow to claim due runs.
          runbook: BASE/docs/how-to/runbooks.md#tickstale

      - alert: OverdueRuns
        expr: distcron_health_problems{check="overdue"} > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} schedules are overdue. No node has claimed them."
          runbook: BASE/docs/how-to/runbooks.md#overdueruns

      - alert: InvalidSchedules
        expr: distcron_health_problems{check="invalid"} > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} schedules or tasks are invalid and do not run."
          runbook: BASE/docs/how-to/runbooks.md#invalidschedules

      - alert: BlockedSchedules
        expr: distcron_health_problems{check="blocked"} > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} schedules or tasks are blocked and do not run."
          runbook: BASE/docs/how-to/runbooks.md#blockedschedules

      - alert: AlertsUndelivered
        expr: distcron_health_problems{check="undelivered"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} recipients are not receiving alerts."
          runbook: BASE/docs/how-to/runbooks.md#alertsundelivered

      - alert: NodeCannotAlert
        expr: distcron_health_problems{check="cannot_alert"} > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} nodes cannot send alerts."
          runbook: BASE/docs/how-to/runbooks.md#nodecannotalert

      - alert: LostRuns
        expr: >-
          max by (schedule) (increase(distcron_runs_total{outcome="lost"}[15m])) > 0
          or max by (task) (increase(distcron_task_runs_total{outcome="lost"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: >-
            Runs of {{ or $labels.schedule $labels.task }} were lost. Their outcome is unknown, and
            they will not be retried.
          runbook: BASE/docs/how-to/runbooks.md#lostruns

      - alert: LeasesLost
        expr: increase(distcron_lease_lost_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Runs on node {{ $labels.node }} lost their lock and were interrupted.
          runbook: BASE/docs/how-to/runbooks.md#leaseslost

      - alert: StuckLock
        expr: distcron_locks{verdict="stuck"} > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} locks have no live owner and will not expire."
          runbook: BASE/docs/how-to/runbooks.md#stucklock

      - alert: LocksUnavailable
        expr: distcron_lock_level_up == 0 or on (instance) distcron_health_problems{check="locks_unavailable"} > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Locks are unavailable {{ with $labels.level }}at level {{ . }}{{ else }}on a node{{ end }}.
          runbook: BASE/docs/how-to/runbooks.md#locksunavailable

      - alert: FailureStreak
        expr: distcron_schedule_failures_in_a_row >= 3
        labels: {severity: warning}
        annotations:
          summary: Schedule {{ $labels.schedule }} has failed {{ $value }} times in a row.
          runbook: BASE/docs/how-to/runbooks.md#failurestreak

      - alert: TaskFailing
        expr: distcron_task_failing > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Task {{ $labels.task }} has failed, and has not succeeded since.
          runbook: BASE/docs/how-to/runbooks.md#taskfailing

      - alert: LagP99
        expr: histogram_quantile(0.99, sum by (job, le) (rate(distcron_start_lag_seconds_bucket[10m]))) > 5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The p99 start delay is {{ $value | humanizeDuration }}.
          runbook: BASE/docs/how-to/runbooks.md#lagp99

      - alert: ScheduleSilent
        expr: time() > distcron_schedule_silent_timestamp_seconds
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Schedule {{ $labels.schedule }} has been due twice since its last success.
          runbook: BASE/docs/how-to/runbooks.md#schedulesilent

      - alert: RedisEvictionPolicy
        expr: distcron_redis_check_ok{check="eviction"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Redis server {{ $labels.redis }} may evict held locks.
          runbook: BASE/docs/how-to/runbooks.md#redisevictionpolicy

      - alert: ClockSkew
        expr: abs(distcron_node_clock_offset_seconds) > 2
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The clock on node {{ $labels.node }} is off by {{ $value | humanizeDuration }}.
          runbook: BASE/docs/how-to/runbooks.md#clockskew
