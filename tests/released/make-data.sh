#!/bin/sh
# Records a release's sample data, SDKs and configuration template.
# Usage: make-data.sh TASKD FOLDER, at the root of the release's checkout, with the ports 14001 to 14003 free.
# FOLDER contains the static fixtures, `python3` can import pydantic and Celery, and Debian's
# ZooKeeper is installed.
set -eu
program=$(realpath "$1")
mkdir -p "$2"
folder=$(realpath "$2")
work=$(mktemp -d)
export TASKD_ADDR=127.0.0.1:14001 TASKD_COORDINATION__EMBEDDED_LISTEN=127.0.0.1:14002 TASKD_VIP__BACKEND=dry-run
export TASKD_NODE__SOCKET="$work/taskd.sock" TASKD_URL="unix:$work/taskd.sock" PYTHONPATH="$work/python/src"
taskd() { "$program" "$@"; }
submit() { taskd task submit "$@"; }
eventually() { for _ in $(seq 1200); do "$@" >/dev/null 2>&1 && return; sleep 0.1; done; return 1; }
shows() { taskd $1 -o json | grep -q "$2"; }
# The leader removes a step's mark together with its payload.
is_discarded() {
  shows "task list --steps --kind $1" "$1" && ! shows "task list --steps --kind $1" discards_payload
}
start() {
  env TASKD_ARCHIVE__FLUSH_INTERVAL=100ms "$@" \
    "$program" serve --embedded --allow-exec --node-id n1 --listen $TASKD_ADDR --data-dir "$work/data" 2>>"$work/log" &
  node=$!
  eventually taskd cluster status
}
stop() { kill $node && wait $node && node=; }
stop_worker() { kill $worker && wait $worker && worker=; }
trap 'kill ${worker:-} ${node:-} ${zookeeper:-} 2>/dev/null || true; rm -rf "$work"' EXIT
mkdir "$work/clients"
git archive HEAD:clients python/src typescript | tar -x -C "$work/clients"
# Only `--check` emits the declarations of the ES modules, from which the tests list the public names.
(cd "$work/clients/typescript" && npm ci --silent --ignore-scripts && node scripts/build.mjs --check)
# The applications use a copy of the SDKs, so that stored tracebacks do not contain the checkout's path.
tar -czf "$folder/sdks.tar.gz" -C "$work/clients" python/src typescript/dist typescript/package.json
tar -xzf "$folder/sdks.tar.gz" -C "$work"

# Tasks that are only in the archive.
start
submit --name archived --idempotency-key key-0 --wait -- echo from-the-archive
submit --name archived-failure --wait -- sh -c 'echo failing; exit 4' || true
submit --name archived-worker --worker --kind shop.echo --payload '{"args": ["late"]}' --queue-timeout 100ms --wait || true
stop
start TASKD_TASKS__RETENTION_AGE=1s TASKD_TASKS__FAILED_RETENTION_AGE=1s
eventually shows 'task list' '"tasks": \[\]'
stop
start

# Tasks in every state that lasts.
submit --name ok --prefer node=n1 --wait -- sh -c 'echo out-of-the-past; echo err >&2'
submit --name fails --retries 1 --retry-backoff 100ms --wait -- sh -c 'exit 3' || true
submit --name disk-full --wait -- sh -c 'echo "error: the disk is full" >&2; exit 1' || true
submit --name unicode-äöü --idempotency-key key-1 --env GREETING=grüß --cwd /tmp --wait -- sh -c 'echo $GREETING'
submit --name later --delay 80000h --priority 7 --lock array-7 --limit net=3 -- true
waits=$(echo 'stdin text' | submit --name waits-for-label --require disk=nvme --prefer zone=a --spread g --slots 2 --stdin - -- cat)
submit --name blocked --after "$waits:always" -- true
submit --kind noop --name payload --payload "$(head -c 100000 /dev/zero | tr '\0' x)" --require disk=nvme
submit --kind sleep --name sleeps --payload '{"ms": 5}' --wait
taskd task cancel "$(submit --name cancelled --delay 1h -- true)"

# Schedules, quotas, priorities, drained nodes, virtual IPs.
taskd schedule add nightly --cron '30 3 * * *' --tz Europe/Vilnius --overlap forbid --misfire all -- backup /srv
taskd schedule add second --cron '* * * * *' --misfire skip --kind noop
taskd schedule pause second
taskd quota set exec --running 20 --per-node 4 --queued 1000 --bytes 64MiB
taskd cluster priority n1 5
taskd node drain n7 --absent --reason 'gone for good'
submit --name with-hook --delay 80000h --on-failure 'echo failed' --secret PASSWORD=db --task-memory-max 1G -- true
{
  cat "$folder/vips.toml"
  printf '[schedule.from-file]\ncron = "0 4 1 1 *"\ncommand = ["true"]\nretries = 2\n[quota.sleep]\nrunning = 3\n'
  cat <<'END'
[job.report]
params = { month = "2026-12" }
step.list = { command = ["sh", "-c", 'printf "a\nb\n" > "$TASKD_RESULT_FILE"'] }
step.each = { command = ["echo", "{month}", "{item}"], for_each = "{steps.list}" }
[job.invoice]
step.first = { command = ["true"] }
step.charge = { kind = "shop.charge", payload = { args = ["acme", 7] }, retries = 2, after = ["first"] }
[job.release]
workspace = true
# The tests open the data under another boot ID.
step.build = { command = ["sh", "-c", "echo built > artifact"], survives_reboot = true }
step.approve = { signal = "ship", after = ["build"] }
step.ship = { command = ["cat", "artifact"], capture = "text", after = ["approve"] }
step.tidy = { command = ["rm", "artifact"], undoes = "build" }
[job.rollout]
node_by_node = true
parallel = 2
step.dump = { command = ["true"], once = true }
step.install = { command = ["true"], after = ["dump"] }
step.verify = { signal = "verified", after = ["install"] }
step.settle = { sleep = "1h", after = ["verify"] }
step.uninstall = { command = ["echo", "rolled back"], undoes = "install", on = "failure" }
[job.migration]
step.dump = { command = ["true"], once = true }
step.migrate = { command = ["sh", "-c", "echo 'error: the table is locked'; exit 1"], after = ["dump"] }
step.restore = { command = ["true"], undoes = "migrate", on = "failure" }
[notify.ops]
webhook = { secret = "ops-webhook" }
events = ["failed"]
jobs = ["report"]
END
} >"$work/cluster.toml"
taskd config apply "$work/cluster.toml"

# A run that waits for an approval, with a file in its workspace.
run=$(taskd job run release --name waiting-run)
eventually shows "task why $run" ship

# A node-by-node run that waits between a setup and its rollback.
run=$(taskd job run rollout --name waiting-rollout)
eventually shows "task why $run" verified

# A paused kind and a finished backfill.
taskd kind pause shop.paused --reason maintenance
taskd schedule backfill second --from '2026-11-01 06:00' --to '2026-11-01 06:00'
eventually shows 'schedule show second' '"succeeded": 1'

# A workflow of each SDK that waits for its signal, a failure with its callback, and an outbox row that has not been relayed.
mkdir -p "$work/app/node_modules"
ln -s "$work/typescript" "$work/app/node_modules/taskd-worker"
cp "$folder"/*.py "$folder"/*.mjs "$work/app"
cd "$work/app"
python3 -c 'import shop; shop.outbox.create_table()'
python3 -m taskd_worker run shop:app 2>>"$work/log" &
worker=$!
python=$(python3 -c 'import shop; print(shop.order.submit(7, None).id)')
eventually shows "task why $python" delivered
python3 -c 'import shop; shop.fail.submit()'
eventually shows 'task list --state succeeded' shop.fail
stop_worker
node node_modules/taskd-worker/dist/cli.js run shop.mjs 2>>"$work/log" &
worker=$!
typescript=$(node --input-type=module --eval 'import { order } from "./shop.mjs"; console.log((await order.submit(7, null)).id)')
eventually shows "task why $typescript" delivered
stop_worker
row=$(python3 -c '
import sqlite3, shop
with sqlite3.connect("shop.db") as connection:
    print(shop.outbox.add(connection, shop.echo.step("relayed")).id)')
cp shop.db "$folder/shop.db"

# A restarted workflow of each SDK, with unread messages.
python3 -m taskd_worker run carts:app --concurrency 2 2>>"$work/log" &
worker=$!
python_cart=$(python3 carts.py)
stop_worker
node node_modules/taskd-worker/dist/cli.js run carts.mjs 2>>"$work/log" &
worker=$!
typescript_cart=$(node carts.mjs)
stop_worker

# A chat of each SDK, with a business key, discarded arguments and a message for its successor.
python3 -m taskd_worker run chats:app --concurrency 2 2>>"$work/log" &
worker=$!
python_chat=$(python3 chats.py)
stop_worker
mv answered counted "$folder"
node node_modules/taskd-worker/dist/cli.js run chats.mjs 2>>"$work/log" &
worker=$!
typescript_chat=$(node chats.mjs)
stop_worker
cmp answered "$folder/answered"
cmp counted "$folder/counted"
eventually is_discarded chats.answer

# Celery tasks of two names that wait in the order of their queue.
feed=$(CELERY_LOADER=taskd_worker.celery:Loader python3 feed.py)

# Celery's results, records and unfinished canvases. Its schedule is paused, so that time adds no tasks.
python3 -m taskd_worker run --celery proj --concurrency 1 2>>"$work/log" &
worker=$!
celery=$(python3 proj.py)
stop_worker
beat=$(taskd schedule list | grep -o '^proj[^ ]*')
taskd schedule pause "$beat"
python3 -m json.tool --indent 2 >"$folder/waiting.json" <<END
{"python": "$python", "typescript": "$typescript", "outbox": "$row", "celery": $celery, "beat": "$beat",
 "carts": {"python": "$python_cart", "typescript": "$typescript_cart"},
 "chats": {"python": "$python_chat", "typescript": "$typescript_chat"}, "feed": "$feed"}
END
cd "$OLDPWD"

# A finished run. Another run and a task wait for a worker of shop.py.
taskd job run report --wait
taskd job run invoice --name unfinished-run
submit --name for-worker --worker --kind shop.echo --payload '{"args": ["kept"]}' --unique u --fair acme --rate 10/s
eventually shows 'task list --steps' shop.charge
# Several flush intervals, so that the archive has every finished task.
sleep 5

rm -f "$folder/snapshot"
taskd snapshot save "$folder/snapshot" --coordination $TASKD_COORDINATION__EMBEDDED_LISTEN/taskd
stop
tar -czf "$folder/data.tar.gz" -C "$work" data

# The leader compresses the task log only on ZooKeeper.
printf '%s\n' "dataDir=$work/zookeeper" clientPortAddress=127.0.0.1 clientPort=14003 admin.enableServer=false \
  >"$work/zoo.cfg"
java -cp /usr/share/java/zookeeper.jar org.apache.zookeeper.server.ZooKeeperServerMain "$work/zoo.cfg" \
  >>"$work/log" 2>&1 &
zookeeper=$!
"$program" serve --coordination 127.0.0.1:14003/taskd --node-id n1 --listen $TASKD_ADDR \
  --data-dir "$work/compressed" 2>>"$work/log" &
node=$!
eventually taskd cluster status
submit --kind noop --name compressed --payload "$(head -c 2000 /dev/zero | tr '\0' x)" --require disk=nvme
rm -f "$folder/compressed.snapshot"
taskd snapshot save "$folder/compressed.snapshot" --coordination 127.0.0.1:14003/taskd
stop

cp etc/taskd.toml "$folder/taskd.toml"
cp etc/taskd-node.service "$folder/taskd.service"
cp docs/openapi.json "$folder/openapi.json"
