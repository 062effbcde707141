# Usage: guest.sh VERSION…
# Runs on a booted Debian, as root, with new.deb, zookeeper.deb and a VERSION.deb of each release in this
# directory, and prints how each check ended:
#   RESULT ok|FAILED name: what was seen
export DEBIAN_FRONTEND=noninteractive

# What a package could leave: files, but for the package manager's notes and the backups of changed ones; units; users.
everything() {
  find / -xdev \( -path /proc -o -path /sys -o -path /dev -o -path /tmp -o -path /root -o -path /var/log/journal -o -path /var/log/apt \
    -o -path /var/log/dpkg.log -o -path /var/backups -o -path /var/cache -o -path /var/lib/apt -o -path /var/lib/dpkg \) -prune -o ! -name '*-' ! -name .pwd.lock -print | sort
  find /run/taskd /run/systemd/system* 2>/dev/null | sort
  ls /var/lib/dpkg/info | grep taskd
  systemctl list-unit-files --no-legend --no-pager | awk '{ print $1, $2 }'
  systemctl list-units --all --no-legend --no-pager 'taskd*'
  getent passwd
  getent group
}

apt() { apt-get -qq -o Dpkg::Use-Pty=0 "$@" 2>&1 | grep -v 'Reading database'; }
install() { apt install -y --allow-downgrades "./$1.deb"; }

everything >/tmp/before

result 'installing starts nothing, and says how to go on' \
  "$(install new; echo "active: $(systemctl is-active taskd-node)"; echo "enabled: $(systemctl is-enabled taskd-node 2>&1)"; pgrep -a taskd || echo 'no process')" \
  'systemctl enable --now taskd-node' '^active: inactive$' '^enabled: disabled$' '^no process$'
current=$(taskd --version)
result 'pages and completions are there' \
  "$(zcat /usr/share/man/man1/taskd-task-submit.1.gz | grep 'EXIT CODES'; bash -n /usr/share/bash-completion/completions/taskd && echo fine)" \
  'EXIT CODES' '^fine$'

shown() { systemctl show -P StatusText taskd-node | grep '^HEALTHY'; }
result 'the first start makes a healthy node, and systemd shows it' \
  "$(systemctl enable --now taskd-node 2>&1; systemctl is-active taskd-node; soon shown; echo "shown: $(shown)"; taskd cluster status)" \
  '^active$' '^shown: HEALTHY' '^access +rules from /etc/taskd/access.toml'
result 'tasks have their own user, and nothing of the service manager' \
  "$(taskd task submit --wait -- sh -c 'id -un; env | grep -E "NOTIFY|WATCHDOG" || echo none' 2>&1)" '^taskd-task$' '^none$'
result 'a new installation enables supplementary groups' "$(cat /etc/taskd/taskd.toml)" '^supplementary_groups = true$'
result 'other users may only look' "$(setpriv --reuid nobody --clear-groups taskd task submit -- id 2>&1; echo "code: $?")" '^code: 77$'

# A daemon that cannot even end itself.
id=$(taskd task submit -- sleep 45)
soon is "$id" running
pid=$(main_pid)
kill -STOP "$pid"
replaced() { [ "$(main_pid)" != "$pid" ] && healthy; }
soon replaced
result 'a node that hangs is started again, and goes on with its task' \
  "$(journalctl -u taskd-node --no-pager | grep -i 'watchdog timeout' | tail -n 1; soon is "$id" succeeded; state "$id"; attempts "$id")" \
  'atchdog timeout' '^succeeded$' '^attempts: 1$'

pid=$(main_pid)
systemctl --quiet disable taskd-node
result 'the same release again restarts what runs, even if it is not enabled' "$(apt install -y --reinstall ./new.deb; soon replaced && echo replaced; systemctl is-active taskd-node)" \
  '^replaced$' '^active$'
systemctl --quiet enable taskd-node
taskd task submit -- sleep 987654 >/dev/null
soon pgrep -f '^sleep 987654'
result 'a purge ends tasks' "$(apt purge -y taskd-node; pgrep -af 'taskd|sleep 987654' || echo 'no process')" '^no process$'
everything >/tmp/after
result 'a purge leaves nothing' "$(diff /tmp/before /tmp/after && echo nothing)" '^nothing$'

# The ZooKeeper package, with a standalone server and without taskd-node. The installation suite tests ensembles.
apt install -y --no-install-recommends zookeeperd >/dev/null
soon mode 2181
everything >/tmp/before
result 'installing ZooKeeper starts nothing' \
  "$(install zookeeper; systemctl is-active taskd-zookeeper; systemctl is-enabled taskd-zookeeper)" \
  '^inactive$' '^disabled$'
result 'the jars have licenses and source versions' \
  "$(cd /usr/share/doc/taskd-zookeeper && cat sources && ls licenses/*/copyright)" \
  'source: zookeeper [0-9]' 'libnetty-java/copyright'
mkdir /etc/taskd-zookeeper
printf '%s\n' dataDir=/var/lib/taskd-zookeeper clientPort=2182 admin.enableServer=false >/etc/taskd-zookeeper/zoo.cfg
systemctl --quiet enable --now taskd-zookeeper
soon mode 2182
pid=$(server_pid)
result "the server runs next to Debian's, and loads none of its jars" \
  "$(echo $(mode 2181) $(mode 2182); stat -c %U "/proc/$pid"; ls -l "/proc/$pid/fd" | grep -c /usr/share/java/)" \
  'standalone.*standalone' '^taskd-zookeeper$' '^0$'
result 'an upgrade leaves the server running' "$(apt install -y --reinstall ./zookeeper.deb; server_pid; mode 2182)" \
  'taskd cluster update' "^$pid\$" standalone
systemctl kill taskd-zookeeper
restarted() { [ "$(server_pid)" != "$pid" ] && mode 2182; }
result 'a server that exits is restarted' "$(soon restarted && echo yes)" '^yes$'
result 'a removal stops the server and keeps its data' \
  "$(apt remove -y taskd-zookeeper; pgrep -u taskd-zookeeper || echo 'no process'; ls /var/lib/taskd-zookeeper)" \
  '^no process$' '^version-2$'
data=/var/lib/taskd-zookeeper/version-2
mount --bind $data $data
result 'a purge keeps mounted data' "$(apt purge -y taskd-zookeeper; ls $data)" 'was not deleted' '^snapshot'
umount $data
{ install zookeeper; apt purge -y taskd-zookeeper; } >/dev/null
result 'a purge of ZooKeeper leaves nothing' "$(everything | diff /tmp/before - && echo nothing)" '^nothing$'
systemctl stop zookeeper

# round_trip VERSION USER: upgrades from a release whose daemon runs as USER, and downgrades again. One task starts under each
# version. Both write to their working directory, so switching between the units' users must preserve its owner.
round_trip() {
  install "$1" >/dev/null
  mkdir -p /etc/taskd
  printf '[node]\nid = "n1"\n[coordination]\nembedded = true\n[exec]\nallow = true\n' >/etc/taskd/taskd.toml
  systemctl enable --now taskd-node 2>/dev/null
  soon healthy
  result "release $1 runs from its package" "$(runs)" "^taskd $1" '^HEALTHY' "^daemon: $2\$"
  long='for i in $(seq 60); do echo $i; sleep 1; done; echo x >"$PWD/file" && echo written'
  first=$(taskd task submit -- sh -c "$long")
  soon is "$first" running
  sleep 5
  said=$(install new)
  soon healthy
  result 'an upgrade under a task' "$said
$(runs; state "$first")" "^$current" '^HEALTHY' '^daemon: root$' '^running$'
  result 'an upgrade does not enable supplementary groups' \
    "$(taskd serve --config /etc/taskd/taskd.toml --print-config)" '^supplementary_groups = false'
  second=$(taskd task submit -- sh -c "$long")
  soon is "$second" running
  sleep 5
  said=$(install "$1")
  soon healthy
  # Only releases before 0.5 need the package to delete the keeper's reserve.
  reserve='^/var/lib/taskd/keeper/reserve$'
  if dpkg --compare-versions "$1" lt 0.5; then reserve='reserve.: No such file'; fi
  result 'a downgrade under two tasks' "$said
$(runs; state "$first"; state "$second"; ls /var/lib/taskd/keeper/reserve 2>&1)" \
    "^taskd $1" '^HEALTHY' "^daemon: $2\$" '^running$' "$reserve"
  for id in "$first" "$second"; do
    soon is "$id" succeeded
    result 'the task had one attempt, and its output is whole' \
      "$(state "$id"; attempts "$id"; taskd task logs "$id" | grep -c '^[0-9]*$'; taskd task logs "$id" | tail -n 1)" \
      '^succeeded$' '^attempts: 1$' '^60$' '^written$'
  done

  install new >/dev/null
  soon healthy
  taskd task submit -- sleep 987654 >/dev/null
  soon pgrep -f '^sleep 987654'
  result 'a stop leaves tasks, and a purge ends them' \
    "$(systemctl stop taskd-node; pgrep -af '^sleep 987654'; apt purge -y taskd-node; pgrep -af 'taskd|sleep 987654' || echo 'no process')" \
    '^[0-9]+ sleep 987654' '^no process$'
}
for version in "$@"; do
  if [ "$version" = 0.1.0 ]; then round_trip "$version" taskd; else round_trip "$version" root; fi
done
echo 'warnings of the nodes:'
journalctl -u taskd-node --no-pager | grep -E 'WARN|ERROR|systemd.*ail' | tail -n 30
