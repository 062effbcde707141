#!/bin/sh
# Runs one step of a maintenance job, and appends its start and its outcome to the history. One task in 40 fails.
export PATH=/usr/local/bin:/usr/bin:/bin

record() { printf '\t%s\n' "$TASKD_RUN_ID $TASKD_JOB $TASKD_STEP $TASKD_NODE $VERSION $1" >>"$DIR/history" || exit 9; }
fail() { record "$1"; exit 7; }
# A repeated attempt must not truncate the file.
save() { { echo "$TASKD_RUN_ID" >"$1.$TASKD_ATTEMPT" && mv "$1.$TASKD_ATTEMPT" "$1"; } || fail failed; }
need() { grep -qs "$TASKD_RUN_ID" "$1" || fail no-files; }

record start
case $TASKD_JOB/$TASKD_STEP in
backup/fetch) echo "$TASKD_WORKSPACE" >"$DIR/workspaces/$TASKD_RUN_ID"; save source ;;
backup/dump) need source; save "dump-$TASKD_ITEM" ;;
backup/upload) need dump-1; need dump-2 ;;
backup/stop | backup/mount | backup/audit) need source ;;
esac
case $TASKD_STEP in
dump | restart | switch) [ "$TASKD_PARAM_HANG" = false ] || [ -e "$DIR/resumed/$TASKD_RUN_ID" ] || sleep 600 ;;
esac
sleep 0.2
[ $(($(echo "$TASKD_TASK_ID" | cksum | cut -d ' ' -f 1) % 40)) != 0 ] || fail failed
record done
