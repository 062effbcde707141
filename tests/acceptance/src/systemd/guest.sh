# Runs inside the emulated Debian, as root and under systemd, and says on the console how each check ended:
#   RESULT ok|FAILED name: what was seen
# The machine is off afterwards.
export TASKD_ADDR=127.0.0.1:10601
drop_in=/run/systemd/system/taskd.service.d/test.conf

# unit LINE…: the unit with these settings beside its own, started anew.
unit() {
  mkdir -p "${drop_in%/*}"
  printf '[Service]\n' >"$drop_in"
  printf '%s\n' "$@" >>"$drop_in"
  systemctl daemon-reload
  systemctl stop taskd
  # What a former one has left is none of the next check's.
  systemctl kill --signal=KILL taskd 2>/dev/null
  systemctl reset-failed taskd 2>/dev/null
  systemctl start taskd
  soon healthy || systemctl status --no-pager taskd
}

healthy() { taskd cluster status | grep -q '^HEALTHY'; }
submit() { taskd task submit "$@" 2>/dev/null; }
run() { taskd task submit --wait "$@" 2>&1; }
state() { taskd task show "$1" -o json | grep -Eo '"state": ?"[a-z_]+"' | head -n 1 | grep -Eo '[a-z_]+"$' | tr -d '"'; }
is() { [ "$(state "$1")" = "$2" ]; }
main_pid() { systemctl show -P MainPID taskd; }
group_of() { echo "/sys/fs/cgroup$(sed -n 's/^0:://p' "/proc/$1/cgroup")"; }

systemctl start taskd
soon healthy
result 'the unit starts, in its own subgroup' "$(systemctl is-active taskd; cat "/proc/$(main_pid)/cgroup")" \
  '^active$' 'taskd.service/supervisor$'

# Each of the two takes less than the limit.
hog='head -c 30M /dev/zero | tail -c 30M >/dev/null'
result 'one that fits into its memory succeeds' "$(run --task-memory-max 64M -- sh -c "$hog; echo fits")" '^fits$'
result 'memory is that of the whole task' "$(run --task-memory-max 48M -- sh -c "($hog) & ($hog) & ($hog) & wait; echo no")" \
  'killed by the kernel for exceeding --task-memory-max'
result 'processes are those of the whole task' \
  "$(run --task-processes-max 4 -- sh -c 'for i in 1 2 3 4 5 6; do sleep 5 & done; wait')" '[Cc]annot fork'
spin='timeout 4 sh -c "while :; do :; done"; cat "/sys/fs/cgroup$(sed -n s/^0:://p /proc/self/cgroup)/cpu.stat"'
spun=$(run --task-cpu-quota 20% -- sh -c "$spin")
# Of each tenth of a second a fifth, and a little more where a processor hears late that it was used up.
share=$(printf '%s\n' "$spun" | awk '/^usage_usec/ { used = $2 } /^nr_periods/ { periods = $2 } /^nr_throttled/ { held = $2 }
  END { share = periods ? used / periods / 1000 : 100; verdict = (share < 35 && held > 9) ? "held" : "exceeded"; print share " % in " periods " periods: " verdict }')
result 'processor time is shared out' "$share" ' held'

# A task with limits goes on, and keeps them, while its daemon is restarted and killed.
id=$(submit --task-memory-max 48M -- sh -c 'sleep 987654')
soon pgrep -f '^sleep 987654'
task=$(pgrep -f '^sleep 987654')
systemctl restart taskd
soon healthy
kill -KILL "$(main_pid)"
sleep 2
soon healthy
result 'a restart and a kill leave it running under its limits' \
  "$(systemctl is-active taskd; taskd task show "$id"; cat "$(group_of "$task")/memory.max")" '^active$' 'running' '^50331648$'
taskd task cancel "$id" >/dev/null 2>&1
soon is "$id" cancelled
result 'cancelled, nothing of it is left' "$(state "$id"; pgrep -f '^sleep 987654' || echo gone; ls -d "$(group_of "$(main_pid)")/../taskd-"* 2>&1)" \
  '^cancelled$' '^gone$' 'No such file'

result 'sudo fails in tasks, by the capability bound' "$(run -- sudo -n id -u)" 'taskd: task .* failed'

# A disk that is away for longer than systemd's default number of tries.
systemctl stop taskd
mount -t tmpfs -o ro,size=4k none /var/lib/taskd
systemctl start --no-block taskd
more_than_five() { [ "$(systemctl show -P NRestarts taskd)" -gt 6 ]; }
soon more_than_five
umount /var/lib/taskd
soon healthy
result 'it is back after more failures than systemd allows by default' \
  "$(systemctl show -P NRestarts taskd; systemctl is-active taskd)" '^active$'

unit 'CapabilityBoundingSet=~'
result 'without the bound, sudo works in tasks' "$(run -- sudo -n id -u)" '^0$'
id=$(submit -- sh -c 'sudo -n sleep 876543; true')
soon pgrep -f '^sleep 876543'
taskd task cancel "$id" >/dev/null 2>&1
soon is "$id" cancelled
result 'what sudo started is ended by way of the control group' "$(state "$id"; pgrep -f '^sleep 876543' || echo gone)" \
  '^cancelled$' '^gone$'

unit 'CapabilityBoundingSet=~' 'Delegate=no' 'DelegateSubgroup='
id=$(submit --task-memory-max 48M -- true)
sleep 1
result 'without delegation there are no limits, and the reason is said' "$(taskd task why "$id")" 'DelegateSubgroup='
taskd task cancel "$id" >/dev/null 2>&1
# sudo passes a signal on, and this one does not heed it.
id=$(submit -- sh -c 'sudo -n sh -c "trap \"\" TERM HUP; exec sleep 765432"; true')
soon pgrep -f '^sleep 765432'
taskd task cancel "$id" >/dev/null 2>&1
named() { taskd task why "$id" | grep -q 'sleep'; }
soon named
result 'processes of another user are named, and do not count as gone' "$(state "$id"; taskd task why "$id")" \
  '^cancelling$' 'sleep' 'root'
pkill -KILL -f '^sleep 765432'
soon is "$id" cancelled
result 'once they are gone, the task is cancelled' "$(state "$id")" '^cancelled$'

unit 'User='
result 'as root under the bound there are no PID namespaces' \
  "$(journalctl -u taskd -b --no-pager | grep -o 'PID namespaces are unavailable for tasks.*' | tail -n 1; run -- sh -c 'id -u; ls -d /proc/[0-9]* | wc -l')" \
  'CAP_SYS_ADMIN' '^0$' '^[0-9]{2,}$'
unit 'User=' 'CapabilityBoundingSet=~'
result 'as root without it, each task has a PID namespace and its own /proc' \
  "$(run --task-memory-max 48M -- sh -c 'id -u; ls -d /proc/[0-9]* | wc -l; mount -t tmpfs none /mnt'; findmnt -no FSTYPE /mnt)" \
  '^0$' '^[1-9]$' '^tmpfs$'
result 'a limit holds in a PID namespace' "$(run --task-memory-max 16M -- sh -c "$hog; echo no")" \
  'killed by the kernel for exceeding --task-memory-max'

# The machine goes down: tasks are ended to run elsewhere, and are not left to it.
unit
submit -- sleep 654321
soon pgrep -f '^sleep 654321'
# This script does not live to see it: the log goes to the console itself.
mkdir -p /run/systemd/journald.conf.d
printf '[Journal]\nForwardToConsole=yes\nTTYPath=/dev/ttyS0\n' >/run/systemd/journald.conf.d/console.conf
systemctl restart systemd-journald
echo 'GOING DOWN'
systemctl poweroff
