# The tests that span days. They are separate from taskd.rules.test.yml, because a file has one evaluation
# interval, and that file's would take minutes.
rule_files: [taskd.rules.yml]
evaluation_interval: 1m
tests:
# The nightly schedule fails twice, and another schedule fails once.
- interval: 12h
  input_series:
  - {series: 'taskd_schedule_ticks_since_success{job="taskd",instance="n1",schedule="nightly"}', values: '0 1 1 2 2 0 0'}
  - {series: 'taskd_schedule_ticks_since_success{job="taskd",instance="n1",schedule="scrub"}', values: '0 0 1 1 1 1 0'}
  alert_rule_test:
  - {eval_time: 12h1m, alertname: TaskdScheduleFails, exp_alerts: []}
  - {eval_time: 36h, alertname: TaskdScheduleFails, exp_alerts: []}
  - eval_time: 36h1m
    alertname: TaskdScheduleFails
    exp_alerts:
    - exp_labels: {job: taskd, schedule: nightly, severity: warning}
      exp_annotations:
        summary: Schedule nightly in cluster taskd has not succeeded for 2 ticks
        description: Its runs fail or do not start, or its ticks are skipped because a run does not finish.
        runbook: docs/guides/monitoring.md#taskdschedulefails
  - {eval_time: 60h1m, alertname: TaskdScheduleFails, exp_alerts: []}

# Time starts at 0. The certificate expires after eight days. n2 has access rules, and n3 gets them within the hour.
- interval: 1m
  input_series:
  - {series: 'taskd_certificate_expiry_timestamp_seconds{job="taskd",instance="n1",use="node"}', values: '691200x1500'}
  - {series: 'taskd_access_open{job="taskd",instance="n1"}', values: '1x90'}
  - {series: 'taskd_access_open{job="taskd",instance="n2"}', values: '0x90'}
  - {series: 'taskd_access_open{job="taskd",instance="n3"}', values: '1x50 0x40'}
  alert_rule_test:
  - {eval_time: 24h, alertname: TaskdCertificateEnds, exp_alerts: []}
  - eval_time: 24h1m
    alertname: TaskdCertificateEnds
    exp_alerts:
    - exp_labels: {job: taskd, instance: n1, use: node, severity: warning}
      exp_annotations:
        summary: The node certificate of n1 expires in 6d 23h 59m 0s
        description: Connections to the node will fail once the certificate expires.
        runbook: docs/guides/monitoring.md#taskdcertificateends
  - {eval_time: 59m, alertname: TaskdOpen, exp_alerts: []}
  - eval_time: 61m
    alertname: TaskdOpen
    exp_alerts:
    - exp_labels: {job: taskd, instance: n1, severity: warning}
      exp_annotations:
        summary: Any client that can reach n1 can run commands on it
        description: The node has no access rules.
        runbook: docs/guides/monitoring.md#taskdopen

# The secret of shop expires after eight days. The cluster taskd-b has only one node.
- interval: 1m
  input_series:
  - {series: 'taskd_token_expiry_timestamp_seconds{job="taskd",instance="n1",token="shop"}', values: '691200x1500'}
  - {series: 'taskd_token_expiry_timestamp_seconds{job="taskd",instance="n2",token="shop"}', values: '9691200x1500'}
  - {series: 'taskd_vip_standbys{job="taskd",instance="n1",service="iscsi"}', values: '0x30'}
  - {series: 'taskd_vip_standbys{job="taskd",instance="n1",service="nfs"}', values: '0x10 1x20'}
  - {series: 'taskd_vip_standbys{job="taskd-b",instance="n1",service="web"}', values: '0x30'}
  - {series: 'up{job="taskd",instance="n1"}', values: '1x30'}
  - {series: 'up{job="taskd",instance="n2"}', values: '0x30'}
  - {series: 'up{job="taskd-b",instance="n1"}', values: '1x30'}
  alert_rule_test:
  - {eval_time: 24h, alertname: TaskdTokenExpires, exp_alerts: []}
  - eval_time: 24h1m
    alertname: TaskdTokenExpires
    exp_alerts:
    - exp_labels: {job: taskd, token: shop, severity: warning}
      exp_annotations:
        summary: A secret of token shop that is in use expires within a week, or has expired
        description: Requests with an expired secret are denied. Run taskd token list, and rotate the token.
        runbook: docs/guides/monitoring.md#taskdtokenexpires
  - {eval_time: 14m, alertname: TaskdVipNoStandby, exp_alerts: []}
  - eval_time: 16m
    alertname: TaskdVipNoStandby
    exp_alerts:
    - exp_labels: {job: taskd, service: iscsi, severity: warning}
      exp_annotations:
        summary: No other node could take over service iscsi
        description: A failure of the holder would take the addresses down. Run taskd vip why SERVICE to find the cause.
        runbook: docs/guides/monitoring.md#taskdvipnostandby
