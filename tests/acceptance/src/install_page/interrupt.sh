#!/bin/bash
# Installed as /usr/local/bin/taskd. Kills a setup command whenever it announces a new step, and repeats it until
# it exits by itself. A successful command is repeated once more, as if it had been killed after its last step.
[[ "$1 $2" =~ ^cluster\ (init|join|invite|update)$ ]] || exec /usr/bin/taskd "$@"

# Without real-time priority, the command can complete further steps before this script reads a line.
chrt --fifo --reset-on-fork --pid 1 $$ || echo 'warning: interruptions may be late' >&2
declare -A seen
while :; do
  # A child of the killed command may still have the previous pipe open.
  pipe=$(mktemp -d)/stderr
  mkfifo "$pipe"
  /usr/bin/taskd "$@" 2>"$pipe" &
  killed=
  while IFS= read -r line; do
    if [[ $line == '==> '* && -z ${seen[$line]} ]]; then
      kill -KILL $!
      seen[$line]=yes
      killed=yes
      echo "$line [killed]"
      break
    fi
    echo "$line"
  done <"$pipe" >&2
  wait $! 2>/dev/null
  code=$?
  [[ $killed ]] || break
done
((code == 0)) || exit $code
((${#seen[@]})) || { echo 'error: the command announced no step' >&2; exit 1; }
exec /usr/bin/taskd "$@"
