"""Runs the services of a Compose file with umoci and unshare.

The caller must be root in private network and mount namespaces, which represent the host. Each service has a
network namespace on a bridge. Ports are not published, and no cgroups or seccomp filters are applied.
"""

import json
import os
import shlex
import signal
import subprocess
import tarfile
from pathlib import Path
from typing import Any

import yaml

COMMAND_SECONDS_MAX = 120
DEVICES = ("null", "zero", "full", "random", "urandom", "tty")

# The keys that this module applies or that the scenario checks. Others would be ignored unnoticed.
KNOWN_KEYS = {
    *("build", "cap_drop", "command", "depends_on", "environment", "healthcheck", "image", "ports"),
    *("pull_policy", "read_only", "restart", "security_opt", "stop_grace_period", "tmpfs", "volumes"),
    "working_dir",
    # The scenario checks the harder case, in which the entry point is PID 1.
    "init",
}


def run(*command: str | Path) -> str:
    result = subprocess.run(command, capture_output=True, text=True, timeout=COMMAND_SECONDS_MAX, check=False)
    assert result.returncode == 0, (
        f"{command} exited with {result.returncode}: {result.stdout}{result.stderr}"
    )
    return result.stdout


class Project:
    """An unpacked image, and the network and the volumes of a Compose file."""

    def __init__(self, compose: Path, archive: Path, work: Path) -> None:
        self.directory, self.work = compose.parent, work
        self.services: dict[str, dict[str, Any]] = yaml.safe_load(compose.read_text())["services"]
        self.addresses = {name: f"192.0.2.{number}" for number, name in enumerate(self.services, 2)}
        with tarfile.open(archive) as files:
            (docker,) = json.load(files.extractfile("manifest.json"))
            self.config = json.load(files.extractfile(docker["Config"]))["config"]
        (self.image,) = docker["RepoTags"]
        (work / "layout").mkdir()
        run("tar", "-xf", archive, "-C", work / "layout")
        # umoci verifies the digests, and converts the image's configuration to that of a container.
        run("umoci", "unpack", "--image", f"{work}/layout:{self.image}", work / "image")
        self.root = work / "image/rootfs"
        self.process = json.loads((work / "image/config.json").read_text())["process"]
        (self.root / "dev").mkdir(exist_ok=True)
        hosts = {"localhost": "127.0.0.1"} | self.addresses
        (self.root / "etc/hosts").write_text("".join(f"{ip} {name}\n" for name, ip in hosts.items()))
        run("mount", "-t", "tmpfs", "tmpfs", "/run")
        script = [
            "link add bridge0 type bridge",
            "address add 192.0.2.1/24 dev bridge0",
            "link set bridge0 up",
        ]
        for name, address in self.addresses.items():
            script += [
                f"netns add {name}",
                f"link add {name}0 up master bridge0 type veth peer eth0 netns {name}",
                f"-n {name} address add {address}/24 dev eth0",
                f"-n {name} link set eth0 up",
                f"-n {name} link set lo up",
            ]
        for line in script:
            run("ip", *line.split())

    def mount(self, volume: str) -> list[str]:
        """Returns the arguments of `mount` for `SOURCE:TARGET[:OPTIONS]`."""
        source, target, *options = volume.replace(",", ":").split(":")
        point = Path(f"{self.root}{target}")
        point.mkdir(exist_ok=True)
        path = self.directory / source if source.startswith(".") else self.work / f"volume-{source}"
        if not path.exists():
            # A new named volume starts as a copy of its mount point.
            run("cp", "-a", point, path)
        return ["-o", "bind,ro" if "ro" in options else "bind", str(path), str(point)]


class Container:
    """A new container of a service. `command` replaces the service's, as in `docker compose run`."""

    def __init__(self, project: Project, name: str, command: list[str] | None = None) -> None:
        self.service = service = project.services[name]
        assert service.keys() <= KNOWN_KEYS, f"unsupported Compose keys: {service.keys() - KNOWN_KEYS}"
        assert service["image"] == project.image, f"{name} uses {service['image']}, not {project.image}"
        assert (service["cap_drop"], service["security_opt"]) == (["ALL"], ["no-new-privileges:true"])
        user, root, host = project.process["user"], str(project.root), f"{name}-{os.urandom(4).hex()}"
        self.unprivileged = [
            *("setpriv", f"--reuid={user['uid']}", f"--regid={user['gid']}", "--clear-groups"),
            *("--bounding-set=-all", "--inh-caps=-all", "--no-new-privs"),
            *("env", "-i", f"--chdir={service.get('working_dir', project.process['cwd'])}"),
            *project.process["env"],
            *(f"{key}={value}" for key, value in service["environment"].items()),
        ]
        arguments = project.config["Entrypoint"] + (command or service.get("command", project.config["Cmd"]))
        script = [
            ["hostname", host],
            ["mount", "-o", "bind,ro" if service["read_only"] else "bind", root, root],
            ["mount", "-t", "proc", "proc", f"{root}/proc"],
            ["mount", "-t", "sysfs", "-o", "ro", "sysfs", f"{root}/sys"],
            ["mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", f"{root}/dev"],
            ["cp", "-a", *(f"/dev/{device}" for device in DEVICES), f"{root}/dev"],
            *(["mount", "-t", "tmpfs", "-o", "noexec", "tmpfs", root + path] for path in service["tmpfs"]),
            *(["mount", *project.mount(volume)] for volume in service["volumes"]),
            ["exec", "chroot", root, *self.unprivileged, *arguments],
        ]
        unshare = ["unshare", "--pid", "--mount", "--uts", "--ipc", "--kill-child"]
        shell = ["sh", "-ec", "\n".join(map(shlex.join, script))]
        self.root, self.log = root, project.work / f"{host}.log"
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                ["nsenter", f"--net=/run/netns/{name}", *unshare, *shell],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def init(self) -> int:
        """Returns the ID that the container's PID 1 has outside of the container."""
        return int(run("pgrep", "--parent", str(self.process.pid)))

    def execute(self, *command: str) -> str:
        """Runs a command without the entry point, as `docker compose exec` does."""
        enter = ["nsenter", f"--target={self.init()}", "--net", "--pid", "--mount", "--uts", "--ipc"]
        return run(*enter, "chroot", self.root, *self.unprivileged, *command)

    def stop(self, how: signal.Signals = signal.SIGTERM) -> int:
        """Returns the exit code. Fails if the engine would have had to kill the container."""
        os.kill(self.init(), how)
        return self.process.wait(int(self.service["stop_grace_period"].removesuffix("s")))

    def output(self) -> str:
        """Waits for the container to exit successfully, and returns what it printed."""
        assert self.process.wait(COMMAND_SECONDS_MAX) == 0, self.log.read_text()
        return self.log.read_text()
