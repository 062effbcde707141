# Usage: guest.sh NEW_VERSION OLD_VERSION ARCHITECTURE
# Runs as root on a booted Debian, with new.rpm, old.rpm and zookeeper.rpm in this directory.
new=$1 old=$2 architecture=$3

apt-get -qq install -y --no-install-recommends rpm >/dev/null 2>&1
rm /usr/bin/dpkg /usr/bin/deb-systemd-*
# As on Enterprise Linux, the default Java is unsuitable, and a suitable one has a directory with its release.
ln -s "$(realpath /usr/bin/java | sed 's,/bin/java$,,')" /usr/lib/jvm/jre-17
ln -sf /bin/false /usr/bin/java

# transact ARGUMENT…: runs rpm, and prints its output and its exit code.
transact() { rpm "$@" 2>&1 | grep -v -e 'use Alien' -e 'you know what you are doing'; echo "code: ${PIPESTATUS[0]}"; }
# provide NAME CAPABILITIES: registers software of this machine in RPM's database.
provide() {
  printf '%s\n' "Name: $1" 'Version: 1' 'Release: 1' 'Summary: -' 'License: -' 'BuildArch: noarch' "Provides: $2" \
    %description %files >"$1.spec"
  rpmbuild -bb --quiet "$1.spec" && transact --install "rpmbuild/RPMS/noarch/$1-1-1.noarch.rpm" >/dev/null
}
files() { find /usr -xdev | sort; }
unit() { echo "$(systemctl is-active "$1") $(systemctl is-enabled "$1" 2>&1)"; }

provide base "/bin/sh, coreutils, findutils, gawk, grep, sed, systemd, $(getconf GNU_LIBC_VERSION | sed 's/ / = /')"
provide java8 'java-headless, java-1.8.0-headless'
files >/tmp/before

# Enterprise Linux 8 has RPM 4.14.
later_features() {
  rpm --query --requires --package new.rpm zookeeper.rpm | sed -n 's/^rpmlib(\(.*\)).*/\1/p' |
    grep -Evx 'CompressedFileNames|FileDigests|PayloadFilesHavePrefix|PayloadIsXz|RichDependencies'
}
result 'the packages have SHA-256 digests, and need no recent RPM' \
  "$(rpm --query --package new.rpm zookeeper.rpm --queryformat '%{NAME} %{ARCH} %{FILEDIGESTALGO}\n'
    later_features || echo none)" \
  "^taskd-node $architecture 8\$" '^taskd-zookeeper noarch 8$' '^none$'
result 'installing starts nothing, and says how to go on' "$(transact --install new.rpm; unit taskd-node)" \
  '^code: 0$' 'systemctl enable --now taskd-node' '^inactive disabled$'
result 'the files match the package, and include pages and completions' \
  "$(transact --verify taskd-node; ls /usr/share/man/man1/taskd.1.gz /usr/share/zsh/site-functions/_taskd && echo found)" \
  '^code: 0$' '^found$'

# The unit is not enabled, which must not prevent the restart of an upgrade.
systemctl start taskd-node
soon healthy
result 'tasks run as their own user' "$(taskd task submit --wait -- id -un 2>&1)" '^taskd-task$'
result 'a removal keeps the configuration' "$(transact --erase taskd-node; ls /etc/taskd)" '^code: 0$' '^taskd.toml$'

# The previous release cannot read every setting and record of this one.
rm -r /var/lib/taskd /etc/taskd
transact --install old.rpm >/dev/null
mkdir -p /etc/taskd
printf '[coordination]\nembedded = true\n[exec]\nallow = true\n' | tee /tmp/taskd.toml >/etc/taskd/taskd.toml
systemctl start taskd-node
soon healthy
id=$(taskd task submit -- sh -c 'until [ -e /tmp/finish ]; do sleep 0.2; done; echo finished')
soon is "$id" running
# change ARGUMENT…: replaces the package, and prints the state of the node and the task.
change() {
  pid=$(main_pid)
  transact --upgrade "$@"
  soon healthy
  [ "$(main_pid)" = "$pid" ] || echo restarted
  runs
  state "$id"
}
result 'an upgrade restarts the node, and its task continues' "$(change new.rpm)" \
  '^code: 0$' '^restarted$' "^taskd $new" '^HEALTHY' '^running$'
systemctl --quiet enable taskd-node
result 'a downgrade does the same, and leaves the unit enabled' "$(change --oldpackage old.rpm; unit taskd-node)" \
  '^code: 0$' '^restarted$' "^taskd $old" '^HEALTHY' '^running$' '^active enabled$'
change new.rpm >/dev/null
touch /tmp/finish
result 'the task needed one attempt' "$(soon is "$id" succeeded; attempts "$id"; taskd task logs "$id")" \
  '^attempts: 1$' '^finished$'

taskd task submit -- sleep 987654 >/dev/null
soon pgrep -f '^sleep 987654'
result 'a removal stops the node and its tasks' \
  "$(transact --erase taskd-node; pgrep -af '^(/usr/bin/)?taskd|^sleep 987654' || echo 'no process'
    find /etc/systemd -name 'taskd*' | grep . || echo disabled)" \
  '^code: 0$' '^no process$' '^disabled$'
transact --install new.rpm >/dev/null
systemctl start taskd-node
soon healthy
result 'a new installation finds the configuration and the data' \
  "$(cmp /tmp/taskd.toml /etc/taskd/taskd.toml && echo unchanged; state "$id")" '^unchanged$' '^succeeded$'
transact --erase taskd-node >/dev/null
rm -r /var/lib/taskd /etc/taskd

result 'ZooKeeper rejects an old Java' "$(transact --install zookeeper.rpm)" 'java-17-headless.* is needed' '^code: 1$'
provide java17 java-17-headless
result 'installing ZooKeeper starts nothing' "$(transact --install zookeeper.rpm new.rpm; unit taskd-zookeeper)" \
  '^code: 0$' '^inactive disabled$'
# The other machines do not exist, so the server keeps listening for an election.
electing() { ss -Hltn 'sport = :3888' | grep .; }
result 'the server starts with the suitable Java' \
  "$(taskd cluster init n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3 2>&1 && soon electing && ps -o user:20=,comm= "$(server_pid)")" \
  '^taskd-zookeeper +java$'
pid=$(server_pid)
updated() { journalctl --unit taskd-zookeeper-certificates | grep 'Deactivated successfully'; }
result 'an upgrade leaves the server running, and its certificates watched' \
  "$(transact --reinstall zookeeper.rpm; server_pid; unit taskd-zookeeper
    cp -p /etc/taskd/node.pem /tmp && cat /tmp/node.pem >/etc/taskd/node.pem; soon updated && echo updated)" \
  '^code: 0$' 'taskd cluster update' "^$pid\$" '^active enabled$' '^updated$'
result 'a removal stops the server and keeps its data' \
  "$(transact --erase taskd-node taskd-zookeeper; pgrep -u taskd-zookeeper || echo 'no process'
    ls /var/lib/taskd-zookeeper /etc/taskd-zookeeper)" \
  '^code: 0$' '^no process$' '^myid$' '^zoo.cfg$'
# The directories of the shells belong to their packages.
result 'a removal leaves nothing in /usr' \
  "$(files | diff /tmp/before - | grep '^[<>]' | grep -Ev '/(zsh|fish)(/[a-z_.-]+)?$' || echo nothing)" '^nothing$'
