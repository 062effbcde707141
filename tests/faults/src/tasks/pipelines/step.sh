#!/bin/sh
# Runs one step of the pipeline and appends its start and its exit code to the history.
# The tick determines the number of items and the failures. Nothing fails after the run has been marked for resuming.
export PATH=/usr/local/bin:/usr/bin:/bin
tick=$TASKD_TICK_EPOCH index=${TASKD_ITEM_INDEX:-0} round=0 code=0
[ -e "resumed/$TASKD_RUN_ID" ] && round=1

record() {
    printf '\t%s\n' "$TASKD_RUN_ID $TASKD_SCHEDULE $tick $round $TASKD_STEP $index $TASKD_TASK_ID $1" >>history || exit 9
}
fail_every() { [ $round = 0 ] && [ $((tick % $1)) = 0 ] && code=7; }
# The disk may be full for a few seconds.
result() { until echo "$1" >"$TASKD_RESULT_FILE"; do sleep 0.2; done; }
items() { echo "[$(seq -s, "$tick" $((tick + tick % 5 - 1)))]"; }

record start
case $TASKD_STEP in
list)
    result "$(items)"
    fail_every 11
    ;;
copy)
    sleep 0.3
    result "$1"
    [ $((index % 2)) = 0 ] && fail_every 7
    [ "$1" = $((tick + index)) ] || code=8
    ;;
side)
    sleep $((tick % 4))
    fail_every 13
    ;;
merge) [ "$1" = "$(items)" ] || code=8 ;;
clean) fail_every 17 ;;
esac
record $code
exit $code
