#!/bin/sh
# Replaces the program whose name it has, and records the call. The call fails while the file broken-ARGUMENT exists.
name=${0##*/}
if [ "$name" = sudo ]; then
    # Runs only another mock, and without privileges.
    program=$2
    shift 2
    exec "${SUITE_MOCKS:?}/$program" "$@"
fi
echo "$TASKD_NODE" "$name" $1 $2 >>"${SUITE_MOCKS:?}/../calls" || exit
case "$name $1" in
taskd*)
    export TASKD_ADDR="${SUITE_ADDR:?}" TASKD_CERT="$SUITE_MOCKS/operator.pem"
    exec "${SUITE_TASKD:?}" "$@"
    ;;
# The command returns on some machines, and is killed by the shutdown on others.
"systemctl reboot") [ "$TASKD_NODE" != n2 ] || exec sleep 600 ;;
*) [ ! -e "broken-$1" ] ;;
esac
