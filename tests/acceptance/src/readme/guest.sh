# Usage: guest.sh deb|cargo DIRECTORY
# Runs the README's examples, which are in DIRECTORY, on a booted Debian, and prints the result of each check.
method=$1 inputs=$2

if [ "$(id -u)" = 0 ] && [ "$method" = cargo ]; then
  useradd --create-home ada
  install -D "$inputs/taskd" ~ada/.cargo/bin/taskd
  # Virtual IPs require these capabilities.
  setcap cap_net_admin,cap_net_raw+ep ~ada/.cargo/bin/taskd
  install -m 644 "$0" "$inputs/guest.sh"
  exec runuser --user ada -- bash "$inputs/guest.sh" "$@"
fi
mkdir ~/examples && cd ~/examples || exit

# example NAME: runs a command from the README's text, and prints its output and its exit code.
example() { timeout 180 bash "$inputs/$1" 2>&1; echo "code: $?"; }
# commands NAME: prints the commands of a console block.
commands() { sed -n 's/^\$ //p' "$inputs/$1"; }
healthy() { taskd cluster status | grep -q '^HEALTHY'; }

if [ "$method" = cargo ]; then
  PATH=~/.cargo/bin:$PATH
  bash -c "exec $(commands installation | grep '^taskd serve')" >node.log 2>&1 &
  node=$!
fi
soon healthy
result 'the first task prints its output' \
  "$(bash -c "$(commands installation | grep '^taskd task')" 2>&1; echo "code: $?")" "^$(tail -n 1 "$inputs/installation")\$" '^code: 0$'

cp "$inputs/pipeline.toml" cluster.toml
result 'the pipeline is scheduled' "$(example apply; taskd schedule list)" '^code: 0$' '^nightly '
hashes() {
  for id in $(taskd task list --steps --state succeeded -o json | jq -r '.tasks[].id'); do taskd task logs "$id"; done 2>/dev/null
}
result 'the pipeline computes every checksum' \
  "$(example run; diff <(sha256sum /bin/*sh | sort) <(hashes | grep -E '^[0-9a-f]{64} ' | sort -u) && echo equal)" '^code: 0$' '^equal$'

cp "$inputs/shop.py" .
# The machine has the SDK's wheel instead of a clone.
export PIP_NO_INDEX=1 PIP_FIND_LINKS=$inputs PIP_QUIET=1
commands python | sed 's,\./clients/python,taskd-worker,' >python.sh
returned="^$(tail -n 1 "$inputs/python")\$"
# This replaces the `export` line of the local cluster. Over HTTP, root would need a token.
[ "$method" = cargo ] || url=unix:/run/taskd/taskd.sock
TASKD_URL=$url timeout 300 bash -ec 'trap "kill \$!; wait" EXIT; . ./python.sh' >python.log 2>&1
result 'the Python task returns its result' "$(cat python.log)" "$returned"

. .venv/bin/activate
bash -c "exec $(cat "$inputs/dev")" >worker.log 2>&1 &
worker=$!
connected() { TASKD_ADDR=unix:.taskd/taskd.sock taskd worker list | grep -q shop; }
soon connected
result 'the Python task also runs on a development node' \
  "$(bash -c "$(tail -n 1 python.sh)" 2>&1 || cat worker.log)" "$returned"
kill "$worker"
wait "$worker"

cat "$inputs/vip.toml" >>cluster.toml
assigned=' 192\.0\.2\.10/'
holders() { example vips; ip -4 -brief address; }
held() { holders | grep -E '^web +held +n1 ' && holders | grep -E "$assigned"; }
result 'the node holds the virtual IP' "$(example apply; soon held; holders)" '^web +held +n1 ' "$assigned"

# This cluster has one node, which holds the address, and a reader would interrupt `logs -f` after a few lines.
commands usage | sed -e 's/enter n2/enter n1 --force/' -e 's/^\(taskd task logs -f [^ ]*\)/\1 | head -n 2/' >usage.sh
output=$(timeout 300 bash -ex usage.sh 2>&1; echo "code: $?")
echo "$output"
result 'every command of the usage section succeeds' "$output" '^2$' '^code: 0$'
result 'the commands have their effects' \
  "$(taskd task list --name count -o json | jq -r '.tasks[].state'; taskd schedule list; taskd node list)" \
  '^cancell(ed|ing)$' '^backup ' '^n1 .*drain'

if [ "$method" = cargo ]; then
  kill "$node"
  wait "$node"
  grep -E 'WARN|ERROR' node.log
fi
