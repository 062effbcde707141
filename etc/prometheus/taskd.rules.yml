# Alerts of taskd. Prometheus finds them with `rule_files: [/etc/prometheus/taskd.rules.yml]`, if the scrape job of each cluster is
# called taskd or taskd-SOMETHING. What each means, and what to do: docs/guides/operations.md, "Alerts".
groups:
- name: taskd
  rules:
  - alert: TaskdNoLeader
    expr: group by (job) (up{job=~"taskd.*"}) unless on (job) (sum by (job) (taskd_leader) == 1)
    for: 30s
    labels: {severity: critical}
    annotations:
      summary: No node of {{ $labels.job }} leads
      description: >-
        No task starts, and submitted ones are not accepted. Running tasks end when the right to run of their nodes does.
        taskd cluster status names the reason.
      runbook: docs/guides/monitoring.md#taskdnoleader

  - alert: TaskdRollback
    expr: max by (job) (taskd_rollback_pending) == 1
    for: 10s
    labels: {severity: critical}
    annotations:
      summary: The stored state of {{ $labels.job }} was rolled back
      description: >-
        Acknowledged tasks may be lost, and no task starts. Restore the newest data of the coordination service, or run taskd
        cluster accept-rollback.
      runbook: docs/guides/monitoring.md#taskdrollback

  - alert: TaskdNodeLost
    expr: max by (job) (taskd_nodes{state="silent"}) > 0
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.job }} misses {{ $value }} of its nodes"
      description: >-
        The nodes were not stopped, and do not answer. Their tasks run elsewhere once their fence has passed. Start taskd there
        again.
      runbook: docs/guides/monitoring.md#taskdnodelost

  - alert: TaskdLogStalled
    expr: max by (job) (taskd_log_stalled_seconds) > 0
    for: 30s
    labels: {severity: critical}
    annotations:
      summary: The leader of {{ $labels.job }} cannot write to the coordination service
      description: >-
        Tasks are not accepted or started, and no other node does better. Check the MTU and packet loss on the way to ZooKeeper,
        and its disk and load.
      runbook: docs/guides/monitoring.md#taskdlogstalled

  - alert: TaskdMemberUnreachable
    expr: max by (job) (taskd_members_unreachable) > 0
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: The leader of {{ $labels.job }} cannot work with {{ $value }} of its members
      description: >-
        The members reach ZooKeeper, but connections between them and the leader fail. taskd cluster status names them. Check
        firewalls, routes and MTU in both directions.
      runbook: docs/guides/monitoring.md#taskdmemberunreachable

  - alert: TaskdNodeUnfit
    expr: max by (job, node) (avg_over_time(taskd_node_unfit[1m])) > 0.5
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: Node {{ $labels.node }} of {{ $labels.job }} takes no tasks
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
      summary: Tasks of {{ $labels.job }} have waited for a slot for {{ $value | humanizeDuration }}
      description: Slots are busy, or no available node meets their requirements. taskd task why ID shows the cause.
      runbook: docs/guides/monitoring.md#taskdqueuestands

  - alert: TaskdLogFills
    expr: max by (job) (taskd_log_live_bytes / taskd_log_budget_bytes) > 0.8
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: The task log of {{ $labels.job }} is {{ $value | humanizePercentage }} full
      description: When it is full, new tasks are refused. Accepted ones go on.
      runbook: docs/guides/monitoring.md#taskdlogfills

  - alert: TaskdTasksFail
    expr: >-
      sum by (job, kind) (rate(taskd_tasks_ended_total{state=~"failed|dead"}[15m]))
      > 0.2 * sum by (job, kind) (rate(taskd_tasks_ended_total[15m]))
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: More than a fifth of the {{ $labels.kind }} tasks of {{ $labels.job }} fail
      description: They have no retry left. taskd task list --state failed,dead shows them.
      runbook: docs/guides/monitoring.md#taskdtasksfail

  - alert: TaskdScheduleFails
    expr: max by (job, schedule) (taskd_schedule_ticks_since_success) > 1
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: Schedule {{ $labels.schedule }} of {{ $labels.job }} has not succeeded for {{ $value }} ticks
      description: Its runs fail or do not start, or its ticks are skipped because a run does not finish.
      runbook: docs/guides/monitoring.md#taskdschedulefails

  - alert: TaskdScheduleStalled
    expr: max by (job, schedule, cause) (taskd_schedule_stalled) == 1
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: The runs of schedule {{ $labels.schedule }} of {{ $labels.job }} do not start
      description: >-
        {{ if eq $labels.cause "no_node" }}No available node meets its requirements. Start or undrain such a node, or correct the schedule.
        {{- else if eq $labels.cause "hung" }}Its ticks are skipped because a run does not finish. Cancel that run if it hangs.
        {{- else if eq $labels.cause "no_task" }}Its ticks create no tasks. Make room in the queue, or correct the schedule.
        {{- else }}Its runs get no slot, lock or quota. Cancel hung tasks, or add slots.{{ end }}
        taskd schedule show {{ $labels.schedule }} prints the details.
      runbook: docs/guides/monitoring.md#taskdschedulestalled

  - alert: TaskdVipNotOnOne
    expr: sum by (job, service) (taskd_vip_held) != 1
    for: 15s
    labels: {severity: critical}
    annotations:
      summary: The addresses of {{ $labels.service }} are on {{ $value }} nodes of {{ $labels.job }}
      description: They belong on one node. taskd vip why SERVICE tells why they are not.
      runbook: docs/guides/monitoring.md#taskdvipnotonone

  - alert: TaskdCertificateEnds
    expr: taskd_certificate_expiry_timestamp_seconds - time() < 604800
    labels: {severity: warning}
    annotations:
      summary: The {{ $labels.use }} certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}
      description: After that, connections to the node fail.
      runbook: docs/guides/monitoring.md#taskdcertificateends

  - alert: TaskdOpen
    expr: taskd_access_open == 1
    for: 1h
    labels: {severity: warning}
    annotations:
      summary: Everybody who reaches {{ $labels.instance }} may run commands there
      description: The node has no access rules.
      runbook: docs/guides/monitoring.md#taskdopen
