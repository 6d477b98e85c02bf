version: 1
calendars:
- name: Holidays
  timezone: Asia/Jakarta
  weekdays: ''
  days:
  - first: '2025-03-31'
    last: '2025-04-01'
    summary: Idul Fitri
schedules:
- key: after-code
  name: After-Code
  job: compatibility.report
  kind: manual
  timezone: UTC
  after:
  - event: succeeded
    key: code-parent
- key: check
  name: Check
  job: distcron.management_command
  arguments:
    command: check
  cron: 0 4 1 1 *
  timezone: UTC
  notes: From crontab, line 1.
- key: command
  name: command
  job: distcron.management_command
  arguments:
    command: check
    args:
    - --tag
    - models
  cron: 0 5 1 1 *
  timezone: UTC
- key: digest-1
  name: digest-1
  job: compatibility.report
  cron: 0 7 * * mon
  timezone: UTC
  paused: Mail is down
- key: digest-2
  name: digest-2
  job: compatibility.report
  cron: 0 7 * * mon
  timezone: UTC
  paused: Mail is down
- key: failing
  name: Failing
  job: compatibility.fail
  kind: interval
  timezone: UTC
  interval_seconds: 1
  max_runs: 1
  max_attempts: 2
  backoff: fixed
  backoff_delays: '1'
  retry_on: distcron_app.errors.LockUnavailable
- key: follower
  name: Follower
  job: compatibility.report
  kind: manual
  timezone: UTC
  delivery: transactional
- key: interrupted
  name: Interrupted
  job: compatibility.resume
  kind: manual
  timezone: UTC
- key: interval
  name: Interval
  job: compatibility.report
  kind: interval
  timezone: UTC
  interval_seconds: 3600
  isolation: own
- key: isolated
  name: Isolated
  job: compatibility.handler
  kind: manual
  timezone: UTC
- key: logging
  name: Logging
  job: compatibility.log
  kind: manual
  timezone: UTC
- key: monthly
  name: Monthly
  job: compatibility.report
  kind: calendar
  timezone: Europe/Berlin
  calendar_every: 1
  calendar_unit: months
  calendar_date: '2025-01-31'
  calendar_time: 08:15:00
- key: nightly
  name: Laporan "harian" 日次 🌙
  job: compatibility.report
  arguments:
    title: Café 100% 🌙
    options:
      sizes:
      - 1
      - 2.5
      - null
      draft: false
  cron: 30 2 * * *
  timezone: Asia/Jakarta
  calendar: Holidays
  run_timeout_seconds: 600
  concurrency_key: reports
  priority: 5
  notes: 'First line

    Second line \ <b>'
  owner: Billing
  tags: billing
  runbook_url: https://example.com/runbook
  starts:
  - event: succeeded
    key: follower
- key: once
  name: Once
  job: compatibility.report
  kind: once
  timezone: UTC
  run_at: '2025-03-13T09:00:05.778540+00:00'
- key: orphan
  name: Orphan
  job: compatibility.log
  kind: manual
  timezone: UTC
  fail_on_logged_error: true
  after:
  - event: succeeded
    key: lost-parent (lost)
- key: paused
  name: Paused
  job: compatibility.report
  cron: 0 9 * * mon#2
  timezone: UTC
  spread_seconds: 60
  paused: Vendor outage
- key: production
  name: Production
  job: compatibility.report
  cron: 0 6 * * *
  timezone: UTC
  environments: production
- key: pruned
  name: Pruned
  job: compatibility.report
  kind: interval
  timezone: UTC
  interval_seconds: 1
  max_runs: 3
  keep_succeeded: 1
- key: recoverable
  name: Recoverable
  job: compatibility.resume
  kind: manual
  timezone: UTC
  delivery: at_least_once
- key: staging
  name: Staging
  job: compatibility.report
  cron: 0 6 * * *
  timezone: UTC
  environments: staging
- key: stalled
  name: Stalled
  job: compatibility.added
  kind: interval
  timezone: UTC
  interval_seconds: 1
  max_runs: 1
