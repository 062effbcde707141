#!/usr/bin/env bash
# Usage: smoke-test.sh VERSION DIRECTORY
# Installs this architecture's tarball, wheels and npm package from DIRECTORY into a temporary directory, and runs a task with each SDK.
set -euo pipefail
version=$1
packages=$(realpath "$2")
arch=$(uname -m)
# The baseline that docs/reference/packaging.md states.
glibc_minor_max=17
# The clients must find the development node, not a cluster that the environment names.
unset "${!TASKD_@}"

work=$(mktemp -d)
worker=
trap 'stop_worker || true; rm -rf "$work"' EXIT
cd "$work"

fail() {
  echo "error: $*" >&2
  exit 1
}

expect() {
  local output
  output=$(timeout 90 "${@:2}")
  [[ $output == "$1" ]] || fail "$2 printed \"$output\" instead of \"$1\""
}

start_worker() {
  "$@" &
  worker=$!
  timeout 60 sh -c 'until test -S .taskd/taskd.sock; do sleep 0.2; done' || fail "$1 did not start a node"
}

stop_worker() {
  local pid=$worker
  worker=
  [[ -z $pid ]] || { kill "$pid" && wait "$pid"; }
}

# The wheel's tag is derived from the binary, which is the same in all packages.
wheel=$(ls "$packages/taskd_node-$version"-*"_$arch.whl")
[[ $wheel =~ manylinux_2_([0-9]+)_ && ${BASH_REMATCH[1]} -le $glibc_minor_max ]] ||
  fail "$wheel needs a glibc later than 2.$glibc_minor_max"

# Python, with the binary from the wheel.
mkdir "$work/python"
cd "$work/python"
python3 -m venv venv
venv/bin/pip install --quiet --no-index --find-links "$packages" "taskd-worker[dev]==$version"
expect "taskd $version" venv/bin/taskd --version
cat > shop.py <<'END'
from taskd_worker import App

app = App("shop")

@app.task
def add(a: int, b: int) -> int:
    return a + b
END
start_worker venv/bin/taskd-worker dev shop:app
expect 5 venv/bin/python -c 'from shop import add; print(add.submit(2, 3).result(timeout=60))'
stop_worker

# JavaScript, with the binary from the tarball.
mkdir "$work/node"
cd "$work/node"
tar -xzf "$packages/taskd-$version-linux-$arch.tar.gz" -C "$work"
PATH=$work/taskd-$version-linux-$arch/bin:$PATH
expect "taskd $version" taskd --version
echo '{"type": "module"}' > package.json
npm install --offline --no-audit --no-fund "$packages/taskd-worker-$version.tgz"
cat > shop.js <<'END'
import { App } from "taskd-worker";

export const app = new App("shop");
export const add = app.task("add", (a, b) => a + b);
END
start_worker node_modules/.bin/taskd-worker dev shop.js
expect 5 node --input-type=module -e 'import { add } from "./shop.js"; console.log(await (await add.submit(2, 3)).result())'
stop_worker

echo "the tarball, the wheels and the npm package of $version work on $arch"
