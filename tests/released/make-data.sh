#!/bin/sh
# Makes the folder of a release: what a user of it has stored, its program, and its commented configuration.
# Usage: make-data.sh TASKD FOLDER, at the root of the project, with the ports 14001 and 14002 free.
set -eu
program=$(realpath "$1")
mkdir -p "$2"
folder=$(realpath "$2")
work=$(mktemp -d)
export TASKD_ADDR=127.0.0.1:14001 TASKD_COORDINATION__EMBEDDED_LISTEN=127.0.0.1:14002 TASKD_VIP__BACKEND=dry-run
taskd() { "$program" "$@"; }
submit() { taskd task submit "$@"; }

"$program" serve --embedded --allow-exec --node-id n1 --listen $TASKD_ADDR --data-dir "$work/data" 2>"$work/log" &
node=$!
trap 'kill $node 2>/dev/null; rm -rf "$work"' EXIT
for _ in $(seq 100); do taskd cluster status >/dev/null 2>&1 && break; sleep 0.1; done

# Tasks in every state that lasts.
submit --name ok --prefer node=n1 --wait -- sh -c 'echo out-of-the-past; echo err >&2'
submit --name fails --retries 1 --retry-backoff 100ms --wait -- sh -c 'exit 3' || true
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
} >"$work/cluster.toml"
taskd config apply "$work/cluster.toml"

rm -f "$folder/snapshot"
taskd snapshot save "$folder/snapshot" --coordination $TASKD_COORDINATION__EMBEDDED_LISTEN/taskd
kill $node
wait $node
tar -czf "$folder/data.tar.gz" -C "$work" data
xz --format=lzma -9e <"$program" >"$folder/taskd.lzma"
cp etc/taskd.toml "$folder/taskd.toml"
cp etc/taskd-node.service "$folder/taskd.service"
cp docs/openapi.json "$folder/openapi.json"
