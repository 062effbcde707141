# Alerting rules for taskd. Load them with `rule_files: [/etc/prometheus/taskd.rules.yml]`, and name each cluster's scrape job
# taskd or taskd-NAME. docs/guides/monitoring.md has a runbook for each alert.
groups:
- name: taskd
  rules:
  - alert: TaskdNoLeader
    expr: group by (job) (up{job=~"taskd.*"}) unless on (job) (sum by (job) (taskd_leader) == 1)
    for: 30s
    labels: {severity: critical}
    annotations:
      summary: Cluster {{ $labels.job }} has no leader
      description: >-
        Tasks are not being accepted or started. Running tasks are terminated unless failsafe mode is active.
        Run taskd cluster status to find the cause.
      runbook: docs/guides/monitoring.md#taskdnoleader

  - alert: TaskdRollback
    expr: max by (job) (taskd_rollback_pending) == 1
    for: 10s
    labels: {severity: critical}
    annotations:
      summary: The stored state of cluster {{ $labels.job }} was rolled back
      description: >-
        Acknowledged tasks may have been lost, and no tasks are starting. Restore the most recent coordination service data, or
        run taskd cluster accept-rollback.
      runbook: docs/guides/monitoring.md#taskdrollback

  - alert: TaskdNodeLost
    expr: max by (job) (taskd_nodes{state="silent"}) > 0
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: Cluster {{ $labels.job }} has lost {{ $value }} of its nodes
      description: >-
        The nodes are not responding and were not shut down. Their tasks are requeued on other nodes after the fence timeout.
        Restart taskd on the affected nodes.
      runbook: docs/guides/monitoring.md#taskdnodelost

  - alert: TaskdZooKeeperServerDown
    expr: max by (job, server) (taskd_zookeeper_server_up unless taskd_zookeeper_server_maintenance == 1) == 0
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: ZooKeeper server {{ $labels.server }} of cluster {{ $labels.job }} is down
      description: >-
        More servers that may fail before the cluster stops:
        {{ with printf "min(taskd_zookeeper_tolerated_failures{job=%q})" $labels.job | query }}{{ . | first | value }}{{ else }}unknown{{ end }}.
        Run taskd cluster status to find the cause.
      runbook: docs/guides/monitoring.md#taskdzookeeperserverdown

  - alert: TaskdFailsafeUnavailable
    expr: min by (job) (taskd_failsafe_ready and taskd_failsafe_enabled == 1) == 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: Cluster {{ $labels.job }} would not survive an outage of ZooKeeper
      description: Virtual IPs would be removed or running tasks terminated. Run taskd cluster status to find the cause.
      runbook: docs/guides/monitoring.md#taskdfailsafeunavailable

  - alert: TaskdLogStalled
    expr: max by (job) (taskd_log_stalled_seconds) > 0
    for: 30s
    labels: {severity: critical}
    annotations:
      summary: The leader of cluster {{ $labels.job }} cannot write to the coordination service
      description: >-
        Tasks are not being accepted or started, and a leader change has not helped. Check the MTU and packet loss on the path to
        ZooKeeper, and ZooKeeper's disk and load.
      runbook: docs/guides/monitoring.md#taskdlogstalled

  - alert: TaskdNotServing
    expr: >-
      min by (job) (taskd_dispatcher_serving) == 0
      unless on (job) max by (job) (taskd_log_stalled_seconds) > 0
    for: 30s
    labels: {severity: critical}
    annotations:
      summary: The leader of cluster {{ $labels.job }} is not serving requests
      description: Requests time out, or changes are rejected. Run taskd cluster status to find the cause.
      runbook: docs/guides/monitoring.md#taskdnotserving

  - alert: TaskdComponentStalled
    expr: max by (job, instance, component) (taskd_component_stalled_seconds) > 0
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: The {{ $labels.component }} component on {{ $labels.instance }} is not making progress
      description: Check the log of the node, and restart it.
      runbook: docs/guides/monitoring.md#taskdcomponentstalled

  - alert: TaskdMemberUnreachable
    expr: max by (job) (taskd_members_unreachable) > 0
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: The leader of cluster {{ $labels.job }} cannot communicate with {{ $value }} of its members
      description: >-
        The members can reach ZooKeeper, but connections between them and the leader fail. taskd cluster status lists them. Check
        firewalls, routes and MTU in both directions.
      runbook: docs/guides/monitoring.md#taskdmemberunreachable

  - alert: TaskdNodeUnfit
    expr: max by (job, node) (avg_over_time(taskd_node_unfit[1m])) > 0.5
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: Node {{ $labels.node }} in cluster {{ $labels.job }} is not accepting tasks
      description: >-
        The node is running, but has a fault such as a full or hung disk, or the leader cannot reach it. Tasks that only this node can
        run are waiting. taskd cluster status shows the cause and the fix.
      runbook: docs/guides/monitoring.md#taskdnodeunfit

  - alert: TaskdQueueStands
    expr: >-
      max by (job) (taskd_queue_oldest_seconds) > 600
      unless on (job) max by (job) (taskd_paused) == 1
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: Tasks in cluster {{ $labels.job }} have been waiting for a slot for {{ $value | humanizeDuration }}
      description: Slots are busy, or no available node meets their requirements. taskd task why ID shows the cause.
      runbook: docs/guides/monitoring.md#taskdqueuestands

  - alert: TaskdNoWorkers
    expr: >-
      max by (job, kind) (taskd_worker_kind_queued) > 0
      and max by (job, kind) (taskd_worker_kind_workers) == 0
      unless max by (job, kind) (taskd_worker_kind_usable_slots) == 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: No worker in cluster {{ $labels.job }} runs {{ $labels.kind }} tasks ({{ $value }} queued)
      description: The tasks wait until a worker for this kind connects. taskd worker list shows the connected workers.
      runbook: docs/guides/monitoring.md#taskdnoworkers

  - alert: TaskdOutboxStalled
    expr: max by (job, outbox) (taskd_outbox_stalled) == 1
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: Outbox {{ $labels.outbox }} of cluster {{ $labels.job }} is stalled
      description: It has no relay, cannot be read or makes no progress. taskd cluster status shows the cause.
      runbook: docs/guides/monitoring.md#taskdoutboxstalled

  - alert: TaskdOutboxLags
    expr: max by (job, outbox) (taskd_relay_lag_seconds) > 300
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: Due rows of outbox {{ $labels.outbox }} are not reaching cluster {{ $labels.job }}
      description: The rows are kept and submitted later. taskd worker list shows the relays and the backlog.
      runbook: docs/guides/monitoring.md#taskdoutboxlags

  - alert: TaskdOutboxInvalid
    expr: max by (job, outbox) (taskd_relay_invalid_rows) > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: Outbox {{ $labels.outbox }} has invalid rows ({{ $value }})
      description: These tasks do not run. Each row contains its error.
      runbook: docs/guides/monitoring.md#taskdoutboxinvalid

  - alert: TaskdLogFills
    expr: max by (job) (taskd_log_live_bytes / taskd_log_budget_bytes) > 0.8
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: The task log of cluster {{ $labels.job }} is {{ $value | humanizePercentage }} full
      description: New tasks are rejected when the log is full. Tasks that were already accepted continue.
      runbook: docs/guides/monitoring.md#taskdlogfills

  - alert: TaskdTableFills
    expr: max by (job, table) (taskd_table_entries{table!~"retained_.*|.*_labels"} / taskd_table_limit) > 0.8
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: The table {{ $labels.table }} of cluster {{ $labels.job }} is {{ $value | humanizePercentage }} full
      description: A full table rejects, delays or omits new entries. Remove those that are no longer needed.
      runbook: docs/guides/monitoring.md#taskdtablefills

  - alert: TaskdTasksFail
    expr: >-
      sum by (job, kind) (rate(taskd_tasks_ended_total{state=~"failed|dead|lost"}[15m]))
      > 0.2 * sum by (job, kind) (rate(taskd_tasks_ended_total[15m]))
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: More than 20% of {{ $labels.kind }} tasks in cluster {{ $labels.job }} are failing
      description: These tasks have no retries left. List them with taskd task list --state failed,dead,lost.
      runbook: docs/guides/monitoring.md#taskdtasksfail

  - alert: TaskdTasksTimeOut
    expr: >-
      sum by (job, kind) (rate(taskd_tasks_ended_total{state="timed_out"}[15m]))
      > 0.1 * sum by (job, kind) (rate(taskd_tasks_ended_total[15m]))
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: More than 10% of {{ $labels.kind }} tasks in cluster {{ $labels.job }} are timing out
      description: They run or wait for too long. List them with taskd task list --state timed_out.
      runbook: docs/guides/monitoring.md#taskdtaskstimeout

  - alert: TaskdWorkflowsSuspended
    expr: max by (job) (taskd_workflows_suspended) > 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: Cluster {{ $labels.job }} has suspended workflows ({{ $value }})
      description: They do not advance until their code is corrected. taskd cluster status shows their kinds and errors.
      runbook: docs/guides/monitoring.md#taskdworkflowssuspended

  - alert: TaskdScheduleFails
    expr: max by (job, schedule) (taskd_schedule_ticks_since_success) > 1
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: Schedule {{ $labels.schedule }} in cluster {{ $labels.job }} has not succeeded for {{ $value }} ticks
      description: Its runs fail or do not start, or its ticks are skipped because a run does not finish.
      runbook: docs/guides/monitoring.md#taskdschedulefails

  - alert: TaskdScheduleStalled
    expr: max by (job, schedule, cause) (taskd_schedule_stalled) == 1
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: Runs of schedule {{ $labels.schedule }} in cluster {{ $labels.job }} are not starting
      description: >-
        {{ if eq $labels.cause "no_node" }}No available node meets its requirements. Start or undrain such a node, or correct the schedule.
        {{- else if eq $labels.cause "hung" }}Its ticks are skipped because a run does not finish. Cancel that run if it hangs.
        {{- else if eq $labels.cause "no_task" }}Its ticks are not creating tasks. Free up space in the queue, or correct the schedule.
        {{- else }}Its runs are waiting for a slot, lock or quota. Cancel hung tasks, or add slots.{{ end }}
        taskd schedule show {{ $labels.schedule }} prints the details.
      runbook: docs/guides/monitoring.md#taskdschedulestalled

  - alert: TaskdNotifyFails
    # A rejected event is retried only every 15 minutes.
    expr: >-
      sum by (job, target) (increase(taskd_notify_failures_total[20m])) > 0
      and max by (job, target) (taskd_notify_pending) > 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: Notification target {{ $labels.target }} in cluster {{ $labels.job }} keeps failing
      description: Its events are not being delivered. taskd notify list shows the latest error.
      runbook: docs/guides/monitoring.md#taskdnotifyfails

  - alert: TaskdArchiveFails
    expr: taskd_archive_failing == 1
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: Node {{ $labels.instance }} cannot use the archive
      description: History is lost if the backlog reaches its limit. taskd cluster status shows the error.
      runbook: docs/guides/monitoring.md#taskdarchivefails

  - alert: TaskdArchiveBacklog
    expr: taskd_archive_backlog_bytes > taskd_archive_backlog_limit_bytes / 2
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: The archive backlog of cluster {{ $labels.job }} is above half of its limit
      description: Beyond the limit, finished tasks are purged without being archived.
      runbook: docs/guides/monitoring.md#taskdarchivebacklog

  - alert: TaskdArchiveUnshared
    expr: taskd_archive_unshared == 1
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: Node {{ $labels.instance }} does not share the archive's storage
      description: The node cannot store large values. taskd cluster status names the affected nodes.
      runbook: docs/guides/monitoring.md#taskdarchiveunshared

  - alert: TaskdValuesSpace
    expr: taskd_values_needed_bytes > 0.65 * taskd_values_limit_bytes or delta(taskd_values_rejected_uploads[5m]) > 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: Cluster {{ $labels.job }} is running out of space for large values
      description: Submissions with large payloads are rejected beyond three quarters of archive.values_bytes.
      runbook: docs/guides/monitoring.md#taskdvaluesspace

  - alert: TaskdValuesMissing
    expr: taskd_values_missing_needed > 0
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: The storage of cluster {{ $labels.job }} lacks large values
      description: Unfinished tasks need them. taskd archive check lists these tasks.
      runbook: docs/guides/monitoring.md#taskdvaluesmissing

  - alert: TaskdVipNotOnOne
    expr: sum by (job, service) (taskd_vip_held) != 1
    for: 15s
    labels: {severity: critical}
    annotations:
      summary: Service {{ $labels.service }} is held by {{ $value }} nodes in cluster {{ $labels.job }}
      description: Exactly one node should hold the service. Run taskd vip why SERVICE to find the cause.
      runbook: docs/guides/monitoring.md#taskdvipnotonone

  - alert: TaskdVipNoStandby
    expr: max by (job, service) (taskd_vip_standbys) == 0 and on (job) count by (job) (up) > 1
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: No other node could take over service {{ $labels.service }}
      description: A failure of the holder would take the addresses down. Run taskd vip why SERVICE to find the cause.
      runbook: docs/guides/monitoring.md#taskdvipnostandby

  - alert: TaskdTokenExpires
    expr: min by (job, token) (taskd_token_expiry_timestamp_seconds) - time() < 604800
    labels: {severity: warning}
    annotations:
      summary: A secret of token {{ $labels.token }} that is in use expires within a week, or has expired
      description: Requests with an expired secret are denied. Run taskd token list, and rotate the token.
      runbook: docs/guides/monitoring.md#taskdtokenexpires

  - alert: TaskdCertificateEnds
    expr: taskd_certificate_expiry_timestamp_seconds - time() < 604800
    labels: {severity: warning}
    annotations:
      summary: The {{ $labels.use }} certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}
      description: Connections to the node will fail once the certificate expires.
      runbook: docs/guides/monitoring.md#taskdcertificateends

  - alert: TaskdOpen
    expr: taskd_access_open == 1
    for: 1h
    labels: {severity: warning}
    annotations:
      summary: Any client that can reach {{ $labels.instance }} can run commands on it
      description: The node has no access rules.
      runbook: docs/guides/monitoring.md#taskdopen
