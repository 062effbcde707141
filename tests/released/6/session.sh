# A session with release 6, a command a line. What each did is in answers.txt: its exit code, and of JSON every field with
# its type. One shell runs all of it, on a cluster of n1 and n2 that was restored from `snapshot`. TASKD_ADDR names both,
# $coordination where they meet, and $n2 the process of n2; `eventually` repeats a command until it succeeds.

# Helpers, and tasks of the snapshot by their names.
runs() { eventually sh -c "taskd task logs $1 | grep -q up"; }
shows() { eventually sh -c "taskd $1 -o json | grep -q '$2'"; }
ok=$(taskd task list --name ok | tail -n 1 | cut -d ' ' -f 1)
waits=$(taskd task list --name waits-for-label | tail -n 1 | cut -d ' ' -f 1)

# The snapshot's outbox has no relay, and would degrade the cluster after a minute.
taskd worker list -o json
outbox=$(taskd worker list -o json | sed -n 's/^ *"name": "\(.*shop.db\)",*$/\1/p')
taskd worker remove-outbox "$outbox" -o json
taskd worker remove-outbox "$outbox"

# Tasks: submitted, and waited for.
first=$(taskd task submit --name first --kind noop)
taskd task wait "$first"
taskd task wait "$first" -o json
taskd task submit --name second --idempotency-key once --kind noop -o json
taskd task submit --name second --idempotency-key once --kind noop -o json
taskd task submit --batch batch.jsonl -o json
taskd task wait $(taskd task submit --batch batch.jsonl)
taskd task submit --wait -- sh -c 'echo done'
taskd task submit --wait -- sh -c 'exit 3'
taskd task submit --wait -- sh -c 'kill -9 $$'
taskd task submit --wait --name none -- /no/such/program
taskd task submit --wait --name slow --run-timeout 200ms -- sleep 1000
taskd task submit --wait --name mute --progress-timeout 200ms -- sleep 1000
taskd task submit --wait --name unplaced --queue-timeout 200ms --require node=n9 -- true
taskd task submit --wait -- sh -c '[ "$TASKD_ATTEMPT" = 1 ] && [ "$TASKD_TASK_ID" ] && [ "$TASKD_NODE" ] && [ "$TASKD_TOKEN" ]'
taskd task submit --wait --retries 1 --retry-backoff 10ms -- sh -c '[ "$TASKD_CHECKPOINT" = 7 ] || { echo "{\"checkpoint\": 7}" >&$TASKD_PROGRESS_FD; exit 1; }'
echo input | taskd task submit --wait --stdin - --env A=b -- sh -c 'read -r line && [ "$line$A" = inputb ]'
taskd task submit --wait --name interrupted -- sh -c 'echo up; exec sleep 9' >up & eventually grep -q up up; kill -INT $!; wait $!
taskd task submit --name second
taskd task submit --priority 101 -- true
taskd task submit --after ffffffff -- true
taskd task submit --wait --kind nobody-runs-this --queue-timeout 200ms

# Tasks: looked at, cancelled, retried.
running=$(taskd task submit --name running -- sh -c 'echo "{\"percent\": 40, \"message\": \"half of $TASKD_ATTEMPT\", \"checkpoint\": 7}" >&$TASKD_PROGRESS_FD; exec sleep 1000')
shows "task show $running" 'half of 1'
taskd task show "$running" -o json
taskd task why "$running"
taskd task why "$running" -o json
taskd task why "$waits" -o json
taskd task wait --timeout 100ms "$running"
taskd task cancel "$running" -o json
taskd task wait "$running"
taskd task wait "$running" -o json
taskd task show "$running" --timeline
taskd task show "$running" --timeline -o json
taskd task cancel "$first"
taskd task retry "$first"
taskd task retry "$running" -o json
shows "task show $running" 'half of 2'
taskd task cancel "$running"
taskd task wait "$running" "$first"
taskd task logs "$first"
taskd task logs ffffffff
taskd task show "$ok"
taskd task show ffffffff
taskd task show nonsense
taskd task list
taskd task list --limit 100 -o json
taskd task list --limit 1 -o json
taskd task list --state dead --name-prefix fail --ended-since 2026-12-01T03:00:00Z --node n1 -o json
taskd task list --state done

# Tasks: hooks, graphs, and many at once.
taskd task submit --on-failure 'echo failed' --secret PASSWORD=db --task-memory-max 1G --task-cpu-quota 150% --task-processes-max 64 --pid-namespace never --delay 80000h --name bulk-1 -o json -- true
echo '{"command": ["true"], "delay": "80000h", "on_failure": "echo failed", "secrets": {"PASSWORD": "db"}, "pid_namespace": "never", "task_limits": {"memory_bytes": 1073741824, "cpu_percent": 150, "processes": 64}}' | taskd task submit --batch - -o json
step=$(taskd task submit --name step --on-failure 'echo "$FAILED_TASK_NAME"' -- false)
next=$(taskd task submit --name next --after "$step" -- true)
taskd task wait "$next"
taskd task why "$next" -o json
taskd task retry --with-dependents "$step" -o json
taskd task wait "$next"
taskd task cancel --name-prefix bulk- --dry-run -o json
taskd task cancel --name-prefix bulk-
taskd task cancel --name-prefix bulk- --yes -o json
taskd task retry --name step --state failed --ended-since 1h --yes -o json
taskd task retry --state succeeded --yes

# Jobs, workers and notifications.
taskd job list -o json
taskd job show report -o json
taskd job show nobody
run=$(taskd job run report --param month=2027-02 --idempotency-key february)
taskd job status "$run" --wait
taskd job status "$run" -o json
taskd job logs "$run" each --item 0
taskd job runs report -o json
taskd job run report --wait -o json
taskd job run report --param day=1
taskd task list --run "$run" -o json
taskd task submit --all-nodes --parallel 1 --wait -- true
taskd task submit --worker --kind shop.echo --payload '{"args": [1]}' --unique v --debounce 1h --fair acme --rate 10/s -o json
taskd task submit --worker -- true
taskd worker list -o json
taskd task cancel --kind shop.echo --yes
taskd task cancel --name unfinished-run --yes
taskd task wait "$step"
taskd task ack "$step" --reason known -o json
taskd task retry "$next"
taskd task retry --ignore-dependencies "$next" -o json
taskd notify list -o json
taskd notify test nobody
taskd token new shop --work 'shop.*' --submit 'shop.*' --run report -o json

# Approvals, workspaces, resumed runs and backfills.
taskd job show release -o json
gated=$(taskd job run release)
shows "task why $gated" 'ship'
taskd task signal "$gated" other
eventually taskd task signal "$gated" ship --reject --value '"not yet"' -o json
taskd job status "$gated" --wait
taskd job status "$gated" -o json
taskd job resume "$gated" --dry-run --from build --current-definition -o json
taskd job resume "$gated" --start-over -o json
eventually taskd task signal "$gated" ship
taskd job status "$gated" --wait
taskd job resume "$gated"
again=$(taskd job run release --again "$gated")
shows "task why $again" 'ship'
taskd task cancel --job release --dry-run -o json
taskd task cancel --name-prefix release --steps --dry-run -o json
taskd task cancel --skip-cleanup "$again"
taskd task wait "$again" -o json
taskd task list --job release -o json
taskd token new deploy --approve release --view release -o json
taskd schedule backfill second --from '2026-12-01 06:00' --to '2026-12-01 06:01' --dry-run -o json
taskd schedule backfill second --from '2026-12-01 06:00' --to '2026-12-01 06:01' --parallel 2 -o json
shows 'schedule show second' '"succeeded": 2'
taskd schedule backfill second --from 2026-12-02 --to 2026-12-01
taskd schedule backfill nobody --cancel

# Workflows, paused kinds and failure groups.
flow=$(taskd task list --kind shop.order | tail -n 1 | cut -d ' ' -f 1)
taskd task submit --worker --workflow --kind shop.order --payload '{"args": [8, null]}' --on-failure-kind shop.order.on_failure -o json
taskd task submit --workflow -- true
taskd job status "$flow" -o json
taskd task signal "$flow" delivered --value '"post"' -o json
taskd task cancel --kind shop.order --skip-cleanup --yes
taskd task cancel --skip-cleanup "$flow"
taskd kind pause shop.mail --reason 'mail server is down' -o json
taskd kind resume shop.mail -o json
taskd kind resume shop.mail
taskd failure list
taskd failure list --kind shop.fail -o json
group=$(taskd failure list --kind shop.fail -o json | sed -n 's/^ *"id": "\(.*\)",$/\1/p')
taskd failure retry "$group" --dry-run --history -o json
taskd failure cancel "$group" --dry-run -o json
taskd failure ack "$group" --reason known --yes -o json
taskd failure retry nonsense --yes
taskd task retry --kind shop.fail --state failed --history --dry-run -o json

# Searches, messages and repairs.
taskd task list --search out-of-the-past --search-timeout 30s -o json
taskd task list --failure-group "$group"
taskd task list --workflows --workflow-state waiting --workflow-version 2 -o json
taskd task list --workflow-state asleep
taskd task retry --search 'exit 3' --state failed --dry-run -o json
taskd task cancel --workflows --search carts --dry-run -o json
cart=$(taskd task list --kind carts.cart | tail -n 1 | cut -d ' ' -f 1)
taskd task send "$cart" coupons --value '"winter"' --key winter -o json
taskd task send "$cart" coupons --value winter
taskd task send "$first" coupons
taskd job status "$cart" -o json
taskd task show "$cart" --timeline -o json
taskd task cancel "$cart" --dry-run -o json
taskd task cancel "$cart"
taskd task wait "$cart"
taskd task retry "$cart" --force --from reserve-0 --dry-run -o json
delayed=$(taskd task submit --delay 1h --kind noop)
taskd task run-now "$delayed" -o json
taskd task wait "$delayed"
taskd task run-now "$delayed"
rollout=$(taskd task list --name waiting-rollout | tail -n 1 | cut -d ' ' -f 1)
taskd node show n1 -o json
taskd job show rollout -o json
taskd task signal "$rollout" verified
eventually taskd task wake "$rollout" settle -o json
taskd job status rollout --wait
taskd job status rollout -o json
taskd task wake "$rollout"
taskd job logs report

# Ordered tasks, causes of failures, exact filters and business keys.
taskd task submit --worker --fifo --kind shop.ordered --payload '{"args": [1], "kwargs": {"customer": 4711}}' -o json
taskd task submit --fifo -- true
taskd task list --argument customer=4711 -o json
taskd task cancel --kind shop.ordered --argument 0=1 --dry-run -o json
taskd task cancel --kind shop.ordered --argument customer=4711 --yes
full=$(taskd task list --name disk-full | tail -n 1 | cut -d ' ' -f 1)
taskd task show "$full" -o json
taskd task list --error 'disk is full' -o json
taskd task retry --error 'disk is full' --state failed --dry-run -o json
taskd task cancel --error 'no such error' --dry-run
chat=$(taskd task list --kind chats.chat --argument ann | tail -n 1 | cut -d ' ' -f 1)
taskd job status "$chat" -o json
taskd task list --run "$chat" -o json

# A resumed run that would keep its dump.
migration=$(taskd job run migration)
taskd job status "$migration" --wait
taskd job status "$migration" -o json
taskd job resume "$migration" --dry-run -o json
taskd task retry "$migration" --from dump --dry-run -o json

# The archive.
shows 'trends --job report' '"succeeded": [1-9]'
taskd trends --job report -o json
taskd trends --step 1m -o json
taskd archive status -o json
taskd archive adopt ffffffffffffffffffffffffffffffff --yes
taskd task list --history --name first -o json
taskd job runs report --history -o json

# Importers.
echo '30 3 * * * /usr/bin/backup' >crontab && taskd import crontab --node n1 --user root --tz UTC crontab
taskd import keepalived no-such-file

# Events, the audit log, tokens and certificates.
taskd events --no-follow --lines 100 -o json
taskd events --no-follow --decisions
taskd audit --on "$step" --since 1h -o json
taskd audit --refused --who root --limit 5
taskd token new ci --expires 2100-01-01 -o json
taskd token new ci --rotate -o json
taskd token list -o json
taskd cert ca --dir pki -o json
taskd cert ca --dir pki
taskd cert node n1 --dir pki -o json
taskd cert client ada --dir pki --days 30 -o json
taskd cert show --dir pki -o json
taskd completions bash
taskd node forget n1
taskd node forget n8

# Schedules.
taskd schedule add often --cron '* * * * * *' --misfire skip --kind noop -o json
taskd schedule add often --cron '* * * * * *' --misfire skip --kind noop -o json
taskd schedule add often --cron '* * * * * *' --misfire all --kind noop
shows 'schedule show often' succeeded
taskd schedule pause often -o json
taskd schedule show often -o json
taskd schedule list
taskd schedule list -o json
taskd schedule trigger often -o json
taskd schedule resume often -o json
taskd schedule remove often -o json
taskd schedule show often
taskd schedule add often --cron '61 * * * *' -- true
taskd schedule trigger nobody

# Quotas and nodes.
taskd quota set scrub --running 2 --per-node 1 --queued 10 --bytes 1MiB -o json
taskd quota list
taskd quota list -o json
taskd quota remove scrub -o json
taskd quota remove scrub
taskd node list
moved=$(taskd task submit --name moved --on-lost fail --label node=n2 -- sh -c 'echo up; exec sleep 1000')
runs "$moved"
taskd node drain n2 --reason 'new disks' --tasks requeue -o json
taskd task wait "$moved" -o json
taskd node drain n2 --reason 'new disks' --deadline 1h -o json
taskd node list -o json
taskd node show n2 -o json
taskd node undrain n2 -o json
taskd node show n2
taskd node show n9
taskd node drain n9

# Maintenance.
taskd maintenance enter n2 --reason 'new disks' --deadline 1h --timeout 1m -o json
taskd maintenance enter n2 --force --no-wait
taskd maintenance status n2 -o json
taskd cluster status --nodes -o json
taskd maintenance exit n2 --timeout 1m -o json
taskd maintenance status n2
taskd maintenance enter n9
taskd node drain n2 --reason 'bad disk'
taskd maintenance enter n2 --force --no-wait
taskd maintenance exit n2 --keep-drains --no-wait -o json
taskd node show n2 | grep 'bad disk'
taskd node undrain n2
eventually taskd cluster status --nodes

# Virtual IPs and their configuration.
taskd config export
taskd config export -o json
taskd config apply vips.toml --remove
taskd config check services.toml
taskd config check services.toml -o json
taskd config diff services.toml
taskd config diff services.toml -o json
taskd config apply services.toml
taskd config apply vips.toml
taskd config apply vips.toml --remove -o json
taskd config apply services.toml -o json
taskd config diff services.toml
taskd config apply services.toml --expect 1
taskd config apply services.toml --force
taskd config check session.sh
mkdir cluster.d && cp services.toml cluster.d && taskd config diff cluster.d -o json
taskd config history
taskd config history -o json
taskd config history --show 1 -o json
taskd config history --show 99
shows 'vip show nfs' '"state": "dry_run"' && shows 'vip show nfs' '"n2": {'
taskd vip list
taskd vip move nfs --to n2 -o json
shows 'vip show nfs' '"holder": "n2"'
taskd vip drain n1 --why 'kernel update' -o json
shows 'vip list' 'kernel update'
taskd vip list -o json
taskd vip show nfs -o json
taskd vip why nfs
taskd vip why nfs -o json
taskd vip undrain n1 -o json
taskd vip release nfs -o json
taskd vip show nobody
taskd vip move nfs --to n9

# The cluster.
taskd cluster priority n2 5 -o json
taskd cluster priority n9 5
taskd cluster pause --reason 'new switch' -o json
taskd cluster pause --reason 'new switch'
taskd cluster resume -o json
taskd cluster status
taskd cluster status -o json
taskd cluster handover -o json
eventually taskd cluster status
taskd cluster switchover
taskd cluster handover --to n9
taskd cluster status --addr 127.0.0.1:1
taskd cluster status --addr nonsense
taskd task submit --submit-timeout 100ms --addr 127.0.0.1:1 -- true
taskd task submit --wait --submit-timeout 100ms --addr 127.0.0.1:1 -- true
taskd nonsense

# The setup changes the machine, so it gets only invalid arguments.
taskd cluster init
taskd cluster join
taskd cluster invite --replaces n2
taskd cluster update --timeout nonsense

# A node dies, and its task waits for the fence.
eventually sh -c 'taskd cluster status | grep -q "n1 leads" || taskd cluster handover --to n1'
lost=$(taskd task submit --name lost --label node=n2 -- sh -c 'echo up; exec sleep 1000')
runs "$lost"
kill -9 $n2
shows 'cluster status' run_again
taskd cluster status
taskd cluster status -o json
taskd task why "$lost" -o json
taskd cluster handover
taskd node release n1
eventually taskd node release n2
taskd node release n2 -o json
taskd cluster accept-rollback -o json

# The task log and snapshots.
taskd db stats --coordination "$coordination"
taskd db stats --coordination "$coordination" -o json
taskd db verify --coordination "$coordination" -o json
taskd db dump --live --coordination "$coordination"
taskd db stats --coordination "$coordination/nowhere"
taskd snapshot save monday --coordination "$coordination" -o json
taskd snapshot save monday --coordination "$coordination"
taskd snapshot inspect monday
taskd snapshot inspect monday -o json
taskd snapshot inspect session.sh
taskd snapshot restore monday --coordination "$coordination"
taskd snapshot restore monday --coordination "$coordination/copy" -o json
taskd snapshot restore monday --coordination "$coordination/skipped" --skip-missed -o json
taskd cluster finish-upgrade -o json

# Nodes and keepers: their configuration, and why they do not start.
taskd serve --config taskd.toml --node-id n1 --coordination zk1:2181 --print-config
taskd serve --config every-key.toml --print-config
TASKD_VIP__BACKEND=netlink TASKD_TASKS__ON_STOP=leave taskd serve --config every-key.toml --print-config
TASKD_VIP__BACKEND=off TASKD_TASKS__ON_STOP=kill taskd serve --config every-key.toml --print-config
taskd serve --node-id n1
taskd serve --config session.sh
taskd serve --config /no/such/file
taskd serve --embedded --coordination zk1:2181
timeout 60 taskd serve --node-id n3 --coordination 127.0.0.1:1 --listen "${TASKD_ADDR%%,*}" --data-dir taken
timeout 60 taskd keeper --data-dir session.sh --listen 127.0.0.1:0
timeout 60 taskd keeper --data-dir taken --listen 0.0.0.0:0
