#!/bin/sh
# Replaces the program whose name it has. The directory $SHOP contains the state of a service, which takes a
# write before and after each call if it is up. `step` wraps each command of a job, and injects its fault.
db=${SHOP:?}/var/lib/shop/db
fault=
[ ! -e "$SHOP/fault-$TASKD_STEP" ] || read -r fault <"$SHOP/fault-$TASKD_STEP"

serve() {
    [ -e "$SHOP/up" ] || return 0
    read -r write </proc/sys/kernel/random/uuid
    echo "$write" >>"$db"
    echo "$write" >>"$SHOP/acknowledged"
}

halfway() {
    [ "$fault" != halfway ] || exit 1
}

serve
case "${0##*/} $1" in
"step "*)
    echo "$TASKD_STEP${fault:+:$fault}" >>"$SHOP/steps"
    [ "$fault" != before ] && "$@" && [ -z "$fault" ] || exit 1
    ;;
"systemctl stop") rm -f "$SHOP/up" ;;
"systemctl start" | "systemctl restart")
    : >"$SHOP/up"
    serve
    [ "$fault" != halfway ] || rm "$SHOP/up"
    ;;
"systemctl is-active" | "curl "*) [ -e "$SHOP/up" ] || exit 3 ;;
"shop dump" | "pg_dump shop")
    [ -z "$2" ] || exec >"$2"
    head -c 3 "$db"
    halfway
    tail -c +4 "$db"
    ;;
"shop migrate") [ "$fault" != halfway ] || echo inconsistent >>"$db" ;;
"shop restore")
    echo inconsistent >"$db"
    halfway
    cat "${2:--}" >"$db" || exit
    ;;
"balancer disable") : >"$SHOP/disabled" ;;
"balancer enable") halfway && rm -f "$SHOP/disabled" ;;
"upload "*) [ -s "$1" ] || exit ;;
# `manage migrate` is a transaction, as its example requires.
"manage migrate" | "shop install" | "shop uninstall" | "deploy "*) ;;
*)
    echo "no stand-in for ${0##*/} $*" >&2
    exit 127
    ;;
esac
halfway
serve
