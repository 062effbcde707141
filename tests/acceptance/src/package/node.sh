# Functions of the scripts that check an installed package.

healthy() { taskd cluster status | grep -q '^HEALTHY'; }
state() { taskd task show "$1" -o json | grep -Eo '"state": ?"[a-z_]+"' | head -n 1 | grep -Eo '[a-z_]+"$' | tr -d '"'; }
is() { [ "$(state "$1")" = "$2" ]; }
attempts() { echo "attempts: $(taskd task show "$1" -o json | grep -Eo '"attempt_count": ?[0-9]+' | head -n 1 | grep -Eo '[0-9]+$')"; }
main_pid() { systemctl show -P MainPID taskd-node; }
runs() { taskd --version; taskd cluster status | head -n 1; echo "daemon: $(ps -o user= -p "$(main_pid)")"; }
server_pid() { systemctl show -P MainPID taskd-zookeeper; }
# mode PORT: prints the mode of the ZooKeeper server on this port.
mode() { timeout 5 bash -c "exec 3<>/dev/tcp/127.0.0.1/$1; echo srvr >&3; cat <&3" | grep '^Mode'; }

