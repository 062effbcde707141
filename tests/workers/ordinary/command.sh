#!/bin/sh
# Usage: command.sh DIRECTORY SUBJECT EVENT|tick|hold
# Records an effect or the scheduled time, or runs until the subject is released. ledger.py describes the files.
cd "$1" || exit
record() { echo "$2 $1" >>effects; }
case $3 in
tick) record "$TASKD_TICK_EPOCH" "$2" ;;
hold)
    record start "$2"
    until [ -e "release/${2%%.*}.all" ] || [ -e "release/${2%%.*}.$TASKD_NODE" ]; do sleep 0.2; done
    record end "$2"
    ;;
*) record "$3" "$2" ;;
esac
