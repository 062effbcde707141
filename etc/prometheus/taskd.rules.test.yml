# Run with `promtool test rules taskd.rules*.test.yml`. This file and taskd.rules.days.test.yml check that
# each alert fires only when expected. n1 and n2 are nodes of a cluster whose scrape job is taskd.
rule_files: [taskd.rules.yml]
evaluation_interval: 5s
tests:
# The leader n1 is killed at 35 s. n2 acquires the address at 55 s and becomes leader at 100 s.
- interval: 5s
  input_series:
  - {series: 'up{job="taskd",instance="n1"}', values: '1x6 0x34'}
  - {series: 'up{job="taskd",instance="n2"}', values: '1x40'}
  - {series: 'taskd_leader{job="taskd",instance="n1"}', values: '1x6 stale _x30'}
  - {series: 'taskd_leader{job="taskd",instance="n2"}', values: '0x19 1x20'}
  - {series: 'taskd_vip_held{job="taskd",service="iscsi",instance="n1"}', values: '1x6 stale _x30'}
  - {series: 'taskd_vip_held{job="taskd",service="iscsi",instance="n2"}', values: '0x10 1x30'}
  alert_rule_test:
  - {eval_time: 30s, alertname: TaskdNoLeader, exp_alerts: []}
  - {eval_time: 60s, alertname: TaskdNoLeader, exp_alerts: []}
  - eval_time: 65s
    alertname: TaskdNoLeader
    exp_alerts:
    - exp_labels: {job: taskd, severity: critical}
      exp_annotations: &no_leader
        summary: Cluster taskd has no leader
        description: >-
          Tasks are not being accepted or started. Running tasks are terminated unless failsafe mode is active.
          Run taskd cluster status to find the cause.
        runbook: docs/guides/monitoring.md#taskdnoleader
  - {eval_time: 100s, alertname: TaskdNoLeader, exp_alerts: []}
  - {eval_time: 45s, alertname: TaskdVipNotOnOne, exp_alerts: []}
  - eval_time: 50s
    alertname: TaskdVipNotOnOne
    exp_alerts:
    - exp_labels: {job: taskd, service: iscsi, severity: critical}
      exp_annotations:
        summary: Service iscsi is held by 0 nodes in cluster taskd
        description: &one_node Exactly one node should hold the service. Run taskd vip why SERVICE to find the cause.
        runbook: docs/guides/monitoring.md#taskdvipnotonone
  - {eval_time: 55s, alertname: TaskdVipNotOnOne, exp_alerts: []}

# n2 detects a rollback at 20 s, and the cluster resumes at 60 s.
- interval: 5s
  input_series:
  - {series: 'taskd_rollback_pending{job="taskd",instance="n1"}', values: '0x20'}
  - {series: 'taskd_rollback_pending{job="taskd",instance="n2"}', values: '0x3 1x7 0x8'}
  alert_rule_test:
  - {eval_time: 25s, alertname: TaskdRollback, exp_alerts: []}
  - eval_time: 30s
    alertname: TaskdRollback
    exp_alerts:
    - exp_labels: {job: taskd, severity: critical}
      exp_annotations:
        summary: The stored state of cluster taskd was rolled back
        description: >-
          Acknowledged tasks may have been lost, and no tasks are starting. Restore the most recent coordination service data, or
          run taskd cluster accept-rollback.
        runbook: docs/guides/monitoring.md#taskdrollback
  - {eval_time: 60s, alertname: TaskdRollback, exp_alerts: []}

# The dispatcher and the archive stall at 10 s. In the second cluster, TaskdLogStalled reports the cause instead.
- interval: 5s
  input_series:
  - {series: 'taskd_dispatcher_serving{job="taskd",instance="n1"}', values: '1 1 0x20'}
  - {series: 'taskd_log_stalled_seconds{job="taskd",instance="n1"}', values: '0x22'}
  - {series: 'taskd_component_stalled_seconds{job="taskd",instance="n1",component="archive"}', values: '0 0 10+5x20'}
  - {series: 'taskd_dispatcher_serving{job="taskd-b",instance="b1"}', values: '0x22'}
  - {series: 'taskd_log_stalled_seconds{job="taskd-b",instance="b1"}', values: '5+5x22'}
  alert_rule_test:
  - {eval_time: 35s, alertname: TaskdNotServing, exp_alerts: []}
  - eval_time: 70s
    alertname: TaskdNotServing
    exp_alerts:
    - exp_labels: {job: taskd, severity: critical}
      exp_annotations:
        summary: The leader of cluster taskd is not serving requests
        description: Requests time out, or changes are rejected. Run taskd cluster status to find the cause.
        runbook: docs/guides/monitoring.md#taskdnotserving
  - {eval_time: 35s, alertname: TaskdComponentStalled, exp_alerts: []}
  - eval_time: 70s
    alertname: TaskdComponentStalled
    exp_alerts:
    - exp_labels: {job: taskd, instance: n1, component: archive, severity: warning}
      exp_annotations:
        summary: The archive component on n1 is not making progress
        description: Check the log of the node, and restart it.
        runbook: docs/guides/monitoring.md#taskdcomponentstalled

# n1 stalls at 10 s and hands over to n2 at 20 s. At 60 s, n2 also stalls and loses contact with a member.
- interval: 5s
  input_series:
  - {series: 'taskd_log_stalled_seconds{job="taskd",instance="n1"}', values: '0 0 5 10 stale'}
  - {series: 'taskd_log_stalled_seconds{job="taskd",instance="n2"}', values: '_x4 0x7 5+5x20'}
  - {series: 'taskd_members_unreachable{job="taskd",instance="n2"}', values: '_x4 0x7 1x20'}
  alert_rule_test:
  - {eval_time: 50s, alertname: TaskdLogStalled, exp_alerts: []}
  - {eval_time: 85s, alertname: TaskdLogStalled, exp_alerts: []}
  - eval_time: 90s
    alertname: TaskdLogStalled
    exp_alerts:
    - exp_labels: {job: taskd, severity: critical}
      exp_annotations:
        summary: The leader of cluster taskd cannot write to the coordination service
        description: >-
          Tasks are not being accepted or started, and a leader change has not helped. Check the MTU and packet loss on the path to
          ZooKeeper, and ZooKeeper's disk and load.
        runbook: docs/guides/monitoring.md#taskdlogstalled
  - {eval_time: 115s, alertname: TaskdMemberUnreachable, exp_alerts: []}
  - eval_time: 120s
    alertname: TaskdMemberUnreachable
    exp_alerts:
    - exp_labels: {job: taskd, severity: warning}
      exp_annotations:
        summary: The leader of cluster taskd cannot communicate with 1 of its members
        description: >-
          The members can reach ZooKeeper, but connections between them and the leader fail. taskd cluster status lists them. Check
          firewalls, routes and MTU in both directions.
        runbook: docs/guides/monitoring.md#taskdmemberunreachable

# In one cluster no node responds; in another, two nodes report that they are the leader.
- interval: 5s
  input_series:
  - {series: 'up{job="taskd",instance="n1"}', values: '1x2 0x40'}
  - {series: 'taskd_leader{job="taskd",instance="n1"}', values: '1x2 stale'}
  - {series: 'up{job="taskd-b",instance="n1"}', values: '1x40'}
  - {series: 'taskd_leader{job="taskd-b",instance="n1"}', values: '1x40'}
  - {series: 'taskd_leader{job="taskd-b",instance="n2"}', values: '1x40'}
  - {series: 'taskd_vip_held{job="taskd-b",service="nfs",instance="n1"}', values: '1x40'}
  - {series: 'taskd_vip_held{job="taskd-b",service="nfs",instance="n2"}', values: '1x40'}
  - {series: 'up{job="other",instance="n1"}', values: '1x40'}
  alert_rule_test:
  - eval_time: 80s
    alertname: TaskdNoLeader
    exp_alerts:
    - exp_labels: {job: taskd, severity: critical}
      exp_annotations: *no_leader
    - exp_labels: {job: taskd-b, severity: critical}
      exp_annotations:
        summary: Cluster taskd-b has no leader
        description: >-
          Tasks are not being accepted or started. Running tasks are terminated unless failsafe mode is active.
          Run taskd cluster status to find the cause.
        runbook: docs/guides/monitoring.md#taskdnoleader
  - eval_time: 80s
    alertname: TaskdVipNotOnOne
    exp_alerts:
    - exp_labels: {job: taskd-b, service: nfs, severity: critical}
      exp_annotations:
        summary: Service nfs is held by 2 nodes in cluster taskd-b
        description: *one_node
        runbook: docs/guides/monitoring.md#taskdvipnotonone

# A node is silent from 30 s to 3 min. Stopped nodes do not count.
- interval: 15s
  input_series:
  - {series: 'taskd_nodes{job="taskd",instance="n1",state="silent"}', values: '0x1 1x9 0x20'}
  - {series: 'taskd_nodes{job="taskd",instance="n1",state="gone"}', values: '1x40'}
  alert_rule_test:
  - {eval_time: 80s, alertname: TaskdNodeLost, exp_alerts: []}
  - eval_time: 90s
    alertname: TaskdNodeLost
    exp_alerts:
    - exp_labels: {job: taskd, severity: warning}
      exp_annotations:
        summary: Cluster taskd has lost 1 of its nodes
        description: >-
          The nodes are not responding and were not shut down. Their tasks are requeued on other nodes after the fence timeout.
          Restart taskd on the affected nodes.
        runbook: docs/guides/monitoring.md#taskdnodelost
  - {eval_time: 3m, alertname: TaskdNodeLost, exp_alerts: []}

# n2 cannot promise for 12 minutes. The second cluster has failsafe mode off.
- interval: 1m
  input_series:
  - {series: 'taskd_failsafe_enabled{job="taskd",instance="n1"}', values: '1x20'}
  - {series: 'taskd_failsafe_ready{job="taskd",instance="n1"}', values: '1x20'}
  - {series: 'taskd_failsafe_enabled{job="taskd",instance="n2"}', values: '1x20'}
  - {series: 'taskd_failsafe_ready{job="taskd",instance="n2"}', values: '0x11 1x8'}
  - {series: 'taskd_failsafe_enabled{job="taskd-b",instance="m1"}', values: '0x20'}
  - {series: 'taskd_failsafe_ready{job="taskd-b",instance="m1"}', values: '0x20'}
  alert_rule_test:
  - {eval_time: 9m, alertname: TaskdFailsafeUnavailable, exp_alerts: []}
  - eval_time: 11m
    alertname: TaskdFailsafeUnavailable
    exp_alerts:
    - exp_labels: {job: taskd, severity: warning}
      exp_annotations:
        summary: Cluster taskd would not survive an outage of ZooKeeper
        description: Virtual IPs would be removed or running tasks terminated. Run taskd cluster status to find the cause.
        runbook: docs/guides/monitoring.md#taskdfailsafeunavailable
  - {eval_time: 13m, alertname: TaskdFailsafeUnavailable, exp_alerts: []}

# n2 is unhealthy for three minutes with one interruption, and n3 only briefly.
- interval: 15s
  input_series:
  - {series: 'taskd_node_unfit{job="taskd",instance="n1",node="n2"}', values: '1 1 1 0 1x8 0x20'}
  - {series: 'taskd_node_unfit{job="taskd",instance="n1",node="n3"}', values: '0 1 0x30'}
  alert_rule_test:
  - {eval_time: 45s, alertname: TaskdNodeUnfit, exp_alerts: []}
  - eval_time: 90s
    alertname: TaskdNodeUnfit
    exp_alerts:
    - exp_labels: {job: taskd, node: n2, severity: warning}
      exp_annotations:
        summary: Node n2 in cluster taskd is not accepting tasks
        description: >-
          The node is running, but has a fault such as a full or hung disk, or the leader cannot reach it. Tasks that only this node can
          run are waiting. taskd cluster status shows the cause and the fix.
        runbook: docs/guides/monitoring.md#taskdnodeunfit
  - {eval_time: 5m, alertname: TaskdNodeUnfit, exp_alerts: []}

# The same queue in an active and a paused cluster, and a shorter queue in a third cluster whose task log is 80% full.
- interval: 1m
  input_series:
  - {series: 'taskd_queue_oldest_seconds{job="taskd",instance="n1"}', values: '0+60x30'}
  - {series: 'taskd_paused{job="taskd",instance="n1"}', values: '0x30'}
  - {series: 'taskd_queue_oldest_seconds{job="taskd-paused",instance="n1"}', values: '0+60x30'}
  - {series: 'taskd_paused{job="taskd-paused",instance="n1"}', values: '1x30'}
  - {series: 'taskd_queue_oldest_seconds{job="taskd-short",instance="n1"}', values: '600x30'}
  - {series: 'taskd_log_live_bytes{job="taskd",instance="n1"}', values: '81x30'}
  - {series: 'taskd_log_budget_bytes{job="taskd",instance="n1"}', values: '100x30'}
  - {series: 'taskd_log_live_bytes{job="taskd-short",instance="n1"}', values: '80x30'}
  - {series: 'taskd_log_budget_bytes{job="taskd-short",instance="n1"}', values: '100x30'}
  alert_rule_test:
  - {eval_time: 15m, alertname: TaskdQueueStands, exp_alerts: []}
  - eval_time: 16m
    alertname: TaskdQueueStands
    exp_alerts:
    - exp_labels: {job: taskd, severity: warning}
      exp_annotations:
        summary: Tasks in cluster taskd have been waiting for a slot for 16m 0s
        description: Slots are busy, or no available node meets their requirements. taskd task why ID shows the cause.
        runbook: docs/guides/monitoring.md#taskdqueuestands
  - {eval_time: 4m, alertname: TaskdLogFills, exp_alerts: []}
  - eval_time: 5m
    alertname: TaskdLogFills
    exp_alerts:
    - exp_labels: {job: taskd, severity: warning}
      exp_annotations:
        summary: The task log of cluster taskd is 81% full
        description: New tasks are rejected when the log is full. Tasks that were already accepted continue.
        runbook: docs/guides/monitoring.md#taskdlogfills

# A quarter of the exec tasks fail, and a tenth of the others. Canceled tasks do not count as failed.
- interval: 1m
  input_series:
  - {series: 'taskd_tasks_ended_total{job="taskd",instance="n1",kind="exec",state="succeeded"}', values: '0+6x60'}
  - {series: 'taskd_tasks_ended_total{job="taskd",instance="n1",kind="exec",state="failed"}', values: '0+1x60'}
  - {series: 'taskd_tasks_ended_total{job="taskd",instance="n1",kind="exec",state="dead"}', values: '0+1x60'}
  - {series: 'taskd_tasks_ended_total{job="taskd",instance="n1",kind="resize",state="succeeded"}', values: '0+5x60'}
  - {series: 'taskd_tasks_ended_total{job="taskd",instance="n1",kind="resize",state="cancelled"}', values: '0+4x60'}
  - {series: 'taskd_tasks_ended_total{job="taskd",instance="n1",kind="resize",state="failed"}', values: '0+1x60'}
  alert_rule_test:
  - {eval_time: 10m, alertname: TaskdTasksFail, exp_alerts: []}
  - eval_time: 20m
    alertname: TaskdTasksFail
    exp_alerts:
    - exp_labels: {job: taskd, kind: exec, severity: warning}
      exp_annotations:
        summary: More than 20% of exec tasks in cluster taskd are failing
        description: These tasks have no retries left. List them with taskd task list --state failed,dead,lost.
        runbook: docs/guides/monitoring.md#taskdtasksfail

# A fifth of the charges time out, and a twentieth of the mails. A quarter of the exports are lost.
- interval: 1m
  input_series:
  - {series: 'taskd_tasks_ended_total{job="taskd",instance="n1",kind="charge",state="succeeded"}', values: '0+4x30'}
  - {series: 'taskd_tasks_ended_total{job="taskd",instance="n1",kind="charge",state="timed_out"}', values: '0+1x30'}
  - {series: 'taskd_tasks_ended_total{job="taskd",instance="n1",kind="mail",state="succeeded"}', values: '0+19x30'}
  - {series: 'taskd_tasks_ended_total{job="taskd",instance="n1",kind="mail",state="timed_out"}', values: '0+1x30'}
  - {series: 'taskd_tasks_ended_total{job="taskd",instance="n1",kind="export",state="succeeded"}', values: '0+3x30'}
  - {series: 'taskd_tasks_ended_total{job="taskd",instance="n1",kind="export",state="lost"}', values: '0+1x30'}
  alert_rule_test:
  - {eval_time: 10m, alertname: TaskdTasksTimeOut, exp_alerts: []}
  - eval_time: 20m
    alertname: TaskdTasksTimeOut
    exp_alerts:
    - exp_labels: {job: taskd, kind: charge, severity: warning}
      exp_annotations:
        summary: More than 10% of charge tasks in cluster taskd are timing out
        description: They run or wait for too long. List them with taskd task list --state timed_out.
        runbook: docs/guides/monitoring.md#taskdtaskstimeout
  - eval_time: 20m
    alertname: TaskdTasksFail
    exp_alerts:
    - exp_labels: {job: taskd, kind: export, severity: warning}
      exp_annotations:
        summary: More than 20% of export tasks in cluster taskd are failing
        description: These tasks have no retries left. List them with taskd task list --state failed,dead,lost.
        runbook: docs/guides/monitoring.md#taskdtasksfail

# Workflows are suspended for 3 minutes during a deployment, and later for 15 minutes across a leader change.
- interval: 1m
  input_series:
  - {series: 'taskd_workflows_suspended{job="taskd",instance="n1"}', values: '0 1 1 1 0 2x4 stale'}
  - {series: 'taskd_workflows_suspended{job="taskd",instance="n2"}', values: '_x10 2x9 0x2'}
  alert_rule_test:
  - {eval_time: 14m, alertname: TaskdWorkflowsSuspended, exp_alerts: []}
  - eval_time: 16m
    alertname: TaskdWorkflowsSuspended
    exp_alerts:
    - exp_labels: {job: taskd, severity: warning}
      exp_annotations:
        summary: Cluster taskd has suspended workflows (2)
        description: They do not advance until their code is corrected. taskd cluster status shows their kinds and errors.
        runbook: docs/guides/monitoring.md#taskdworkflowssuspended
  - {eval_time: 21m, alertname: TaskdWorkflowsSuspended, exp_alerts: []}

# No node can run backup for three minutes. The runs of scrub expire for half a minute.
- interval: 15s
  input_series:
  - {series: 'taskd_schedule_stalled{job="taskd",instance="n1",schedule="backup",cause="no_node"}', values: '1x12 stale'}
  - {series: 'taskd_schedule_stalled{job="taskd",instance="n1",schedule="scrub",cause="expired"}', values: '1x2 stale'}
  alert_rule_test:
  - {eval_time: 55s, alertname: TaskdScheduleStalled, exp_alerts: []}
  - eval_time: 1m
    alertname: TaskdScheduleStalled
    exp_alerts:
    - exp_labels: {job: taskd, schedule: backup, cause: no_node, severity: warning}
      exp_annotations:
        summary: Runs of schedule backup in cluster taskd are not starting
        description: >-
          No available node meets its requirements. Start or undrain such a node, or correct the schedule. taskd schedule show
          backup prints the details.
        runbook: docs/guides/monitoring.md#taskdschedulestalled
  - {eval_time: 3m15s, alertname: TaskdScheduleStalled, exp_alerts: []}

# Server a fails, b restarts, c is off for maintenance, and d cannot be queried.
- interval: 1m
  input_series:
  - {series: 'taskd_zookeeper_server_up{job="taskd",instance="n1",server="a:2281"}', values: '1 0x9'}
  - {series: 'taskd_zookeeper_server_up{job="taskd",instance="n1",server="b:2281"}', values: '1 1 1 0 1x6'}
  - {series: 'taskd_zookeeper_server_up{job="taskd",instance="n1",server="c:2281"}', values: '0x10'}
  - {series: 'taskd_zookeeper_server_maintenance{job="taskd",instance="n1",server="a:2281"}', values: '0x10'}
  - {series: 'taskd_zookeeper_server_maintenance{job="taskd",instance="n1",server="c:2281"}', values: '1x10'}
  - {series: 'taskd_zookeeper_server_maintenance{job="taskd",instance="n1",server="d:2281"}', values: '0x10'}
  - {series: 'taskd_zookeeper_tolerated_failures{job="taskd",instance="n1"}', values: '1 0x9'}
  alert_rule_test:
  - {eval_time: 2m, alertname: TaskdZooKeeperServerDown, exp_alerts: []}
  - eval_time: 3m30s
    alertname: TaskdZooKeeperServerDown
    exp_alerts:
    - exp_labels: {job: taskd, server: 'a:2281', severity: warning}
      exp_annotations:
        summary: ZooKeeper server a:2281 of cluster taskd is down
        description: >-
          More servers that may fail before the cluster stops: 0. Run taskd cluster status to find the cause.
        runbook: docs/guides/monitoring.md#taskdzookeeperserverdown

# shop.charge has no worker for 15 minutes, shop.mail has a backlog and a worker, and shop.later has neither.
# shop.call is scaled to zero while its tasks wait for a rate.
- interval: 1m
  input_series:
  - {series: 'taskd_worker_kind_queued{job="taskd",instance="n1",kind="shop.charge"}', values: '3x20'}
  - {series: 'taskd_worker_kind_workers{job="taskd",instance="n1",kind="shop.charge"}', values: '0x14 1x5'}
  - {series: 'taskd_worker_kind_queued{job="taskd",instance="n1",kind="shop.mail"}', values: '9x20'}
  - {series: 'taskd_worker_kind_workers{job="taskd",instance="n1",kind="shop.mail"}', values: '1x20'}
  - {series: 'taskd_worker_kind_queued{job="taskd",instance="n1",kind="shop.later"}', values: '0x20'}
  - {series: 'taskd_worker_kind_workers{job="taskd",instance="n1",kind="shop.later"}', values: '0x20'}
  - {series: 'taskd_worker_kind_usable_slots{job="taskd",instance="n1",kind="shop.charge"}', values: '3x20'}
  - {series: 'taskd_worker_kind_queued{job="taskd",instance="n1",kind="shop.call"}', values: '300x20'}
  - {series: 'taskd_worker_kind_workers{job="taskd",instance="n1",kind="shop.call"}', values: '0x20'}
  - {series: 'taskd_worker_kind_usable_slots{job="taskd",instance="n1",kind="shop.call"}', values: '0x20'}
  alert_rule_test:
  - {eval_time: 9m, alertname: TaskdNoWorkers, exp_alerts: []}
  - eval_time: 11m
    alertname: TaskdNoWorkers
    exp_alerts:
    - exp_labels: {job: taskd, kind: shop.charge, severity: warning}
      exp_annotations:
        summary: No worker in cluster taskd runs shop.charge tasks (3 queued)
        description: The tasks wait until a worker for this kind connects. taskd worker list shows the connected workers.
        runbook: docs/guides/monitoring.md#taskdnoworkers
  - {eval_time: 16m, alertname: TaskdNoWorkers, exp_alerts: []}

# The outbox shop lags for 15 minutes and has invalid rows, and mail lags briefly and then stalls.
- interval: 1m
  input_series:
  - {series: 'taskd_relay_lag_seconds{job="taskd",instance="n1",outbox="shop"}', values: '400x14 0x5'}
  - {series: 'taskd_relay_invalid_rows{job="taskd",instance="n1",outbox="shop"}', values: '2x20'}
  - {series: 'taskd_relay_lag_seconds{job="taskd",instance="n1",outbox="mail"}', values: '400x3 0x16'}
  - {series: 'taskd_relay_invalid_rows{job="taskd",instance="n1",outbox="mail"}', values: '0x20'}
  - {series: 'taskd_outbox_stalled{job="taskd",instance="n1",outbox="shop"}', values: '0x20'}
  - {series: 'taskd_outbox_stalled{job="taskd",instance="n1",outbox="mail"}', values: '0x9 1x10'}
  alert_rule_test:
  - {eval_time: 11m, alertname: TaskdOutboxStalled, exp_alerts: []}
  - eval_time: 13m
    alertname: TaskdOutboxStalled
    exp_alerts:
    - exp_labels: {job: taskd, outbox: mail, severity: warning}
      exp_annotations:
        summary: Outbox mail of cluster taskd is stalled
        description: It has no relay, cannot be read or makes no progress. taskd cluster status shows the cause.
        runbook: docs/guides/monitoring.md#taskdoutboxstalled
  - eval_time: 11m
    alertname: TaskdOutboxLags
    exp_alerts:
    - exp_labels: {job: taskd, outbox: shop, severity: warning}
      exp_annotations:
        summary: Due rows of outbox shop are not reaching cluster taskd
        description: The rows are kept and submitted later. taskd worker list shows the relays and the backlog.
        runbook: docs/guides/monitoring.md#taskdoutboxlags
  - {eval_time: 16m, alertname: TaskdOutboxLags, exp_alerts: []}
  - eval_time: 6m
    alertname: TaskdOutboxInvalid
    exp_alerts:
    - exp_labels: {job: taskd, outbox: shop, severity: warning}
      exp_annotations:
        summary: Outbox shop has invalid rows (2)
        description: These tasks do not run. Each row contains its error.
        runbook: docs/guides/monitoring.md#taskdoutboxinvalid

# ops fails for 20 minutes, chat fails briefly, and busy always has waiting events but never fails.
- interval: 1m
  input_series:
  - {series: 'taskd_notify_failures_total{job="taskd",instance="n1",target="ops"}', values: '0+1x20 20x5'}
  - {series: 'taskd_notify_pending{job="taskd",instance="n1",target="ops"}', values: '2x20 0x5'}
  - {series: 'taskd_notify_failures_total{job="taskd",instance="n1",target="chat"}', values: '0 3x25'}
  - {series: 'taskd_notify_pending{job="taskd",instance="n1",target="chat"}', values: '1x2 0x23'}
  - {series: 'taskd_notify_failures_total{job="taskd",instance="n1",target="busy"}', values: '0x26'}
  - {series: 'taskd_notify_pending{job="taskd",instance="n1",target="busy"}', values: '5x26'}
  alert_rule_test:
  - {eval_time: 14m, alertname: TaskdNotifyFails, exp_alerts: []}
  - eval_time: 17m
    alertname: TaskdNotifyFails
    exp_alerts:
    - exp_labels: {job: taskd, target: ops, severity: warning}
      exp_annotations:
        summary: Notification target ops in cluster taskd keeps failing
        description: Its events are not being delivered. taskd notify list shows the latest error.
        runbook: docs/guides/monitoring.md#taskdnotifyfails
  - {eval_time: 22m, alertname: TaskdNotifyFails, exp_alerts: []}

# The storage fails for 15 minutes, during which the backlog of the leader n1 grows. n2 fails only briefly.
- interval: 1m
  input_series:
  - {series: 'taskd_archive_failing{job="taskd",instance="n1"}', values: '1x15 0x5'}
  - {series: 'taskd_archive_failing{job="taskd",instance="n2"}', values: '1x2 0x18'}
  - {series: 'taskd_archive_backlog_bytes{job="taskd",instance="n1"}', values: '0+6x15 0x5'}
  - {series: 'taskd_archive_backlog_limit_bytes{job="taskd",instance="n1"}', values: '100x21'}
  alert_rule_test:
  - {eval_time: 9m, alertname: TaskdArchiveFails, exp_alerts: []}
  - {eval_time: 9m, alertname: TaskdArchiveBacklog, exp_alerts: []}
  - eval_time: 12m
    alertname: TaskdArchiveFails
    exp_alerts:
    - exp_labels: {job: taskd, instance: n1, severity: warning}
      exp_annotations:
        summary: Node n1 cannot use the archive
        description: History is lost if the backlog reaches its limit. taskd cluster status shows the error.
        runbook: docs/guides/monitoring.md#taskdarchivefails
  - eval_time: 12m
    alertname: TaskdArchiveBacklog
    exp_alerts:
    - exp_labels: {job: taskd, instance: n1, severity: critical}
      exp_annotations:
        summary: The archive backlog of cluster taskd is above half of its limit
        description: Beyond the limit, finished tasks are purged without being archived.
        runbook: docs/guides/monitoring.md#taskdarchivebacklog
  - {eval_time: 17m, alertname: TaskdArchiveFails, exp_alerts: []}
  - {eval_time: 17m, alertname: TaskdArchiveBacklog, exp_alerts: []}

# Large values fill the space of one cluster, while a second rejects uploads steadily and a third did so once.
- interval: 1m
  input_series:
  - {series: 'taskd_values_needed_bytes{job="taskd",instance="n1"}', values: '70x15 10x10'}
  - {series: 'taskd_values_limit_bytes{job="taskd",instance="n1"}', values: '100x26'}
  - {series: 'taskd_values_rejected_uploads{job="second",instance="n1"}', values: '0+1x15 15x10'}
  - {series: 'taskd_values_rejected_uploads{job="third",instance="n1"}', values: '0 9x25'}
  - {series: 'taskd_values_missing{job="taskd",instance="n1"}', values: '0x5 2x21'}
  - {series: 'taskd_values_missing_needed{job="taskd",instance="n1"}', values: '0x5 2x10 0x10'}
  - {series: 'taskd_archive_unshared{job="taskd",instance="n2"}', values: '1x15 0x10'}
  alert_rule_test:
  - {eval_time: 4m, alertname: TaskdValuesSpace, exp_alerts: []}
  - {eval_time: 4m, alertname: TaskdValuesMissing, exp_alerts: []}
  - {eval_time: 4m, alertname: TaskdArchiveUnshared, exp_alerts: []}
  - eval_time: 14m
    alertname: TaskdValuesSpace
    exp_alerts:
    - exp_labels: {job: taskd, instance: n1, severity: warning}
      exp_annotations:
        summary: Cluster taskd is running out of space for large values
        description: Submissions with large payloads are rejected beyond three quarters of archive.values_bytes.
        runbook: docs/guides/monitoring.md#taskdvaluesspace
    - exp_labels: {job: second, instance: n1, severity: warning}
      exp_annotations:
        summary: Cluster second is running out of space for large values
        description: Submissions with large payloads are rejected beyond three quarters of archive.values_bytes.
        runbook: docs/guides/monitoring.md#taskdvaluesspace
  - eval_time: 14m
    alertname: TaskdValuesMissing
    exp_alerts:
    - exp_labels: {job: taskd, instance: n1, severity: critical}
      exp_annotations:
        summary: The storage of cluster taskd lacks large values
        description: Unfinished tasks need them. taskd archive check lists these tasks.
        runbook: docs/guides/monitoring.md#taskdvaluesmissing
  - eval_time: 14m
    alertname: TaskdArchiveUnshared
    exp_alerts:
    - exp_labels: {job: taskd, instance: n2, severity: warning}
      exp_annotations:
        summary: Node n2 does not share the archive's storage
        description: The node cannot store large values. taskd cluster status names the affected nodes.
        runbook: docs/guides/monitoring.md#taskdarchiveunshared
  - {eval_time: 24m, alertname: TaskdValuesSpace, exp_alerts: []}
  - {eval_time: 24m, alertname: TaskdValuesMissing, exp_alerts: []}
  - {eval_time: 24m, alertname: TaskdArchiveUnshared, exp_alerts: []}

# The drains approach their limit and are then cleaned up. Tables that are full in normal operation raise no alert.
- interval: 1m
  input_series:
  - {series: 'taskd_table_entries{job="taskd",instance="n1",table="drains"}', values: '90x20 10x5'}
  - {series: 'taskd_table_limit{job="taskd",instance="n1",table="drains"}', values: '100x26'}
  - {series: 'taskd_table_entries{job="taskd",instance="n1",table="retained_tasks"}', values: '100x26'}
  - {series: 'taskd_table_limit{job="taskd",instance="n1",table="retained_tasks"}', values: '100x26'}
  - {series: 'taskd_table_entries{job="taskd",instance="n1",table="kind_labels"}', values: '100x26'}
  - {series: 'taskd_table_limit{job="taskd",instance="n1",table="kind_labels"}', values: '100x26'}
  alert_rule_test:
  - {eval_time: 14m, alertname: TaskdTableFills, exp_alerts: []}
  - eval_time: 16m
    alertname: TaskdTableFills
    exp_alerts:
    - exp_labels: {job: taskd, table: drains, severity: warning}
      exp_annotations:
        summary: The table drains of cluster taskd is 90% full
        description: A full table rejects, delays or omits new entries. Remove those that are no longer needed.
        runbook: docs/guides/monitoring.md#taskdtablefills
  - {eval_time: 22m, alertname: TaskdTableFills, exp_alerts: []}
