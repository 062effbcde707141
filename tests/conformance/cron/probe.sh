#!/bin/sh
# Records what a job observes, under the name case-… in its arguments. It also serves as SHELL, to record the exact command.
PATH=/usr/bin:/bin
name=$(printf '%s\n' "$*" | grep -o 'case-[a-z-]*')
record=$(mktemp -d /run/lab/out/.XXXXXXXX)
printf '[%s]' "$@" >"$record/arguments"
cat /proc/$$/environ >"$record/variables"
cat /proc/1/comm >"$record/first process"
id >"$record/user and groups"
pwd -P >"$record/directory"
umask >"$record/umask"
cat >"$record/stdin"
# Only the first run counts.
mv -T "$record" "/run/lab/out/$name" 2>/dev/null || true
