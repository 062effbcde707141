# Prints what this shell has inherited. Runs as a task, under cron and directly.

# The descriptor for progress reports is documented.
[ -z "$TASKD_PROGRESS_FD" ] || eval "exec $TASKD_PROGRESS_FD>&-"
status() { grep -E "^($1):" /proc/self/status | tr -s '\t ' ' ' | sed 's/ $//'; }
# A shell can change its signal mask once it has had a child, so this reads the file without one.
while read -r name value; do
  case $name in SigBlk: | SigIgn: | SigPnd: | ShdPnd:) echo "$name $value" ;; esac
done </proc/$$/status
read -r _ _ _ _ group session terminal _ </proc/$$/stat
echo "leads its process group: $((group == $$))"
echo "leads its session: $((session == $$))"
echo "terminal: $terminal"
# Descriptor 3 is the directory that ls reads.
echo descriptors: $(ls /proc/self/fd)
echo "standard input: $(wc -c) bytes"
status 'Uid|Gid|Groups|CapInh|CapPrm|CapEff|CapAmb|TracerPid'
echo "dumpable: $(($(stat -c %u /proc/$$/environ) == $(id -u)))"
orphan=$(sleep 60 >/dev/null 2>&1 & echo $!)
read -r _ _ _ parent _ </proc/"$orphan"/stat
kill -KILL "$orphan"
echo "subreaper: $((parent == $$))"
echo "nice: $(nice)"
echo "policy: $(chrt -p $$ | grep -o 'SCHED_.*')"
echo "timer slack: $(cat /proc/self/timerslack_ns)"

echo '-- passed on'
cat /proc/self/limits
status 'CapBnd|NoNewPrivs|Seccomp|Cpus_allowed_list'
for name in oom_score_adj personality coredump_filter; do echo "$name: $(cat /proc/self/$name)"; done
ionice
