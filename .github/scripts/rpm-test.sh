#!/usr/bin/env bash
# Usage: rpm-test.sh VERSION DIRECTORY
# Installs the RPMs from DIRECTORY with their dependencies, runs a task, and removes them.
# Run it as root in a disposable container of Enterprise Linux.
set -euo pipefail
version=$1
packages=$2

# Container images are configured to omit documentation.
dnf install --assumeyes --quiet --setopt=tsflags= \
  "$packages/taskd-node-$version-1.$(uname -m).rpm" "$packages/taskd-zookeeper-$version-1.noarch.rpm"
# The container does not run systemd, but its release can check the units.
(cd /usr/lib/systemd/system && systemd-analyze verify --man=no taskd-*)
# It must also accept every option of systemctl that the guides use.
grep -rhoE 'systemctl [^`|;&]*' /usr/share/doc/taskd-node/guides | grep -oE ' --[a-z-]+(=[A-Za-z]+)?' |
  sort -u | xargs -I OPTION systemctl OPTION --version >/dev/null

taskd serve --config /etc/taskd/taskd.toml &
node=$!
timeout 60 sh -c 'until taskd cluster status --nodes; do sleep 1; done'
test "$(timeout 60 taskd task submit --wait -- id -un)" = taskd-task
kill "$node"
wait "$node"

path=$(sed -n 's/^Environment=PATH=//p' /usr/lib/systemd/system/taskd-zookeeper.service)
env PATH="$path" java -cp '/usr/share/taskd-zookeeper/lib/*' org.apache.zookeeper.version.VersionInfoMain

dnf remove --assumeyes --quiet --noautoremove taskd-node taskd-zookeeper
test -s /etc/taskd/taskd.toml
test -d /var/lib/taskd/keeper
