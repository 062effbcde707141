"""Runs keepalived or taskd on a group of nodes, each of which is a network namespace.

compare.py runs as process 1 of new mount, network and PID namespaces, so the nodes cannot reach the machine's
network, and the kernel ends all processes when it exits.
"""

import json
import re
import subprocess
import time
from pathlib import Path

DEADLINE_S = 90
CHECK = '#!/bin/sh\ntest ! -e "${0%/*}/$1-$2.fails"\n'
NOTIFY = '#!/bin/sh\necho "$2 $3 $4 $5" >>"${0%/*}/$1.events"\n'
NODE = """
[node]
id = "{node}"
listen = "198.18.0.{number}:10601"
data_dir = "{directory}/{node}"
socket = ""
insecure = true
[access]
open = true
[coordination]
hosts = "198.18.0.1:2181"
session_timeout = "20s"
[vip]
backend = "netlink"
scripts = true
"""


def run(*command, codes=(0,)):
    done = subprocess.run(list(map(str, command)), check=False, capture_output=True, text=True, timeout=120)
    if done.returncode not in codes:
        raise RuntimeError(f"{command} failed: {done.stderr}")
    return done


def until(what, condition):
    deadline = time.monotonic() + DEADLINE_S
    while not condition():
        if time.monotonic() > deadline:
            raise RuntimeError(f"timed out waiting until {what}")
        time.sleep(0.25)


class Lab:
    """The nodes of one scenario for one of the two programs."""

    def __init__(self, name, scenario):
        self.name = name
        self.nodes = list(scenario.files)
        self.directory = Path("/run/lab") / name
        self.directory.mkdir(parents=True)
        self.processes = []
        for script, text in [("check", CHECK), ("notify", NOTIFY)]:
            (self.directory / script).write_text(text)
            (self.directory / script).chmod(0o755)
        for node, text in scenario.files.items():
            (self.directory / f"{node}.conf").write_text(f"$LAB={self.directory}\n{text}")
        switch = f"{name}-switch"
        run("ip", "netns", "add", switch)
        run("ip", "-n", switch, "link", "add", "br0", "up", "type", "bridge", "mcast_snooping", "0")
        for number, node in enumerate(self.nodes, 1):
            space = f"{name}-{node}"
            run("ip", "netns", "add", space)
            run("ip", "-n", space, "link", "set", "lo", "up")
            peer = ["peer", "name", scenario.interface, "netns", space]
            run("ip", "-n", switch, "link", "add", node, "up", "master", "br0", "type", "veth", *peer)
            run("ip", "-n", space, "address", "add", f"198.18.0.{number}/24", "dev", scenario.interface)
            run("ip", "-n", space, "link", "set", scenario.interface, "up")

    def on(self, node):
        return ["ip", "netns", "exec", f"{self.name}-{node}"]

    def spawn(self, node, *command):
        with (self.directory / f"{node}.log").open("a") as log:
            command = [*self.on(node), *map(str, command)]
            self.processes.append(subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log))

    def start_keepalived(self):
        # The highest priority starts first, so that the initial holder does not depend on timing.
        for node in self.nodes:
            base = self.directory / node
            files = ["--use-file", f"{base}.conf", "--pid", f"{base}.pid", "--vrrp_pid", f"{base}.vrrp.pid"]
            options = ["--dont-fork", "--vrrp", "--log-console", "--no-syslog", "--config-id", node]
            self.spawn(node, "keepalived", *options, *files)
            until("keepalived adds the address", self.holders)

    def start_taskd(self, taskd):
        first = self.nodes[0]
        data = self.directory / "keeper"
        self.spawn(first, taskd, "keeper", "--listen", "198.18.0.1:2181", "--data-dir", data, "--insecure")
        for number, node in enumerate(self.nodes, 1):
            file = self.directory / f"{node}.toml"
            file.write_text(NODE.format(node=node, number=number, directory=self.directory))
            self.spawn(node, taskd, "serve", "--config", file)

        def client(*words, codes=(0,)):
            return run(*self.on(first), taskd, *words, "--addr", "198.18.0.1:10601", codes=codes).stdout

        def have_joined():
            page = json.loads(client("vip", "list", "-o", "json", codes=range(256)) or "{}")
            return len(page.get("nodes", [])) == len(self.nodes)

        until("all nodes have joined", have_joined)
        files = [f"{node}={self.directory / node}.conf" for node in self.nodes]
        imported = run(taskd, "import", "keepalived", *files).stdout
        for text in [imported, re.sub("(?m)^enabled = false$", "enabled = true", imported)]:
            (self.directory / "vips.toml").write_text(text)
            client("config", "apply", self.directory / "vips.toml")
        until("taskd adds the address", self.holders)

    def fail(self, failures):
        """Makes exactly these checks fail. Each is written as NODE-CHECK."""
        for file in self.directory.glob("*.fails"):
            if file.stem not in failures:
                file.unlink()
        for failure in failures:
            (self.directory / f"{failure}.fails").touch()

    def addresses(self, node):
        links = json.loads(run("ip", "-n", f"{self.name}-{node}", "-j", "-4", "address").stdout)
        found = [address for link in links for address in link["addr_info"]]
        return [address for address in found if not address["local"].startswith(("127.", "198.18.0."))]

    def holders(self):
        return [node for node in self.nodes if self.addresses(node)]

    def state(self):
        """Returns the addresses, explicit labels, gateway routes and last notification of each node."""
        state = {}
        for node in self.nodes:
            addresses = self.addresses(node)
            routes = json.loads(run("ip", "-n", f"{self.name}-{node}", "-j", "route").stdout)
            events = self.directory / f"{node}.events"
            state[node] = (
                sorted((address["local"], address["prefixlen"]) for address in addresses),
                sorted(it["label"] for it in addresses if re.search(":(?!vip$)", it["label"])),
                sorted((it["dst"], it["gateway"], it.get("prefsrc")) for it in routes if "gateway" in it),
                events.read_text().splitlines()[-1:] if events.exists() else [],
            )
        return state

    def logs(self):
        logs = sorted(self.directory.glob("*.log"))
        return "\n".join(f"{log}:\n" + "\n".join(log.read_text().splitlines()[-15:]) for log in logs)

    def stop(self):
        for process in reversed(self.processes):
            process.terminate()
            try:
                process.wait(30)
            except subprocess.TimeoutExpired:
                process.kill()
