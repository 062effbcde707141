# Functions of the scripts that check a booted Debian. They stand before the script itself.

# soon COMMAND…: until it succeeds, for three minutes of a slow machine.
soon() {
  read -r now _ </proc/uptime
  until=$((${now%.*} + 180))
  until "$@" >/dev/null 2>&1; do
    read -r now _ </proc/uptime
    [ "${now%.*}" -lt $until ] || { echo "in vain: $*"; return 1; }
    sleep 0.5
  done
}

# result NAME TEXT PATTERN…: whether the text has all of them.
result() {
  name=$1 text=$2 verdict=ok
  shift 2
  for pattern in "$@"; do
    printf '%s\n' "$text" | grep -Eq -- "$pattern" || verdict="FAILED (without $pattern)"
  done
  echo "RESULT $verdict $name: $(printf '%s' "$text" | tail -n 12 | tr '\n' '|')"
}

