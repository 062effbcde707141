"""Runs the test crontabs under one scheduler, and prints what the jobs observed as JSON.

compare.py starts this script as process 1 of new mount, network and PID namespaces. It replaces /etc, /dev,
/run, /var/spool and /usr/sbin there, so the machine's crontabs, users, log and mail server are out of reach.
The kernel ends all other processes when the script exits.
"""

import fcntl
import json
import os
import re
import shutil
import socket
import socketserver
import struct
import subprocess
import sys
import threading
import time
from datetime import datetime, timedelta, timezone
from pathlib import Path

HERE = Path(__file__).parent
LAB = Path("/run/lab")
SPOOL = Path("/var/spool/cron/crontabs")
# Name, ID and home directory. The importer does not see carol.
USERS = [("root", 0, LAB / "root"), ("alice", 4201, LAB / "alice"), ("bob", 4202, Path("/nonexistent"))]
CAROL = ("carol", 4203, LAB / "carol")
RECIPIENTS = 2
SENDMAIL = """#!/bin/sh
sed -n 's/^\\(From\\|To\\): //p' | tr ',' '\\n' >>/run/lab/out/.mail
"""
NODE = """
node = { id = "n1", slots = 64 }
[exec]
allow = true
users = ["root", "alice", "bob", "carol"]
supplementary_groups = true
machine_processes = true
"""


def run(*command):
    done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=120)
    if done.returncode != 0:
        sys.exit(f"{command} failed: {done.stderr}")
    return done.stdout


def write(path, text, mode=0o644):
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("a") as file:
        file.write(text)
    path.chmod(mode)


def add_user(name, number, home):
    write(Path("/etc/passwd"), f"{name}:x:{number}:{number}::{home}:/usr/sbin/nologin\n")
    write(Path("/etc/shadow"), f"{name}:*:19000:0:99999:7:::\n", 0o600)
    write(Path("/etc/group"), f"{name}:x:{number}:\n")
    if home.parent == LAB:
        home.mkdir(mode=0o700)
        os.chown(home, number, number)


def isolate(cron, offset_hours):
    if os.getpid() != 1:
        sys.exit("lab.py must be started by compare.py")
    os.umask(0o022)
    for directory in ["/run", "/var/spool", "/usr/sbin"]:
        run("mount", "-t", "tmpfs", "-o", "mode=755", "lab", directory)
    etc, dev = LAB / "etc", LAB / "dev"
    shutil.copytree("/etc/pam.d", etc / "pam.d")
    shutil.copy(cron / "etc/pam.d/cron", etc / "pam.d")
    shutil.copy("/etc/ld.so.cache", etc)
    for name in ["environment", "default/locale", "security/pam_env.conf", "security/limits.conf", "crontab"]:
        write(etc / name, "")
    write(etc / "hosts", "127.0.0.1 localhost\n")
    write(etc / "group", "backups:x:4300:alice,carol\n")
    (etc / "localtime").symlink_to(f"/usr/share/zoneinfo/Etc/GMT{-offset_hours:+}")
    for name in ["null", "zero", "urandom"]:
        write(dev / name, "")
        run("mount", "--bind", f"/dev/{name}", dev / name)
    run("mount", "--bind", etc, "/etc")
    run("mount", "--rbind", dev, "/dev")
    for user in USERS:
        add_user(*user)
    write(LAB / "probe", (HERE / "probe.sh").read_text(), 0o755)
    write(Path("/usr/sbin/sendmail"), SENDMAIL, 0o755)
    write(LAB / "out/.mail", "", 0o666)
    (LAB / "out").chmod(0o777)
    with socket.socket() as handle:
        set_flags, up = 0x8914, 1
        fcntl.ioctl(handle, set_flags, struct.pack("16sh22x", b"lo", up))


def install_crontabs(offset_hours):
    """Installs the crontabs, and returns their paths. `<NAME>` in a crontab stands for a current time."""
    now = datetime.now(timezone(timedelta(hours=offset_hours)))
    values = {
        "HOURS": f"{now.hour}-{now.hour + 1}",
        "OTHER_HOURS": f"0-{now.hour - 1},{now.hour + 2}-23",
        "DAY": now.day,
        "OTHER_DAY": now.day % 28 + 1 if now.day != 1 else 2,
        "MONTH": now.strftime("%b"),
        "WEEKDAY": now.isoweekday(),
        "WEEKDAY_NAME": now.strftime("%a").upper(),
        "OTHER_WEEKDAY": now.isoweekday() % 7 + 1,
    }
    paths = []
    for source in sorted((HERE / "crontabs").iterdir()):
        is_user = source.name == "alice"
        path = (SPOOL if is_user else Path("/etc/cron.d")) / source.name
        text = re.sub(r"<([A-Z_]+)>", lambda match: str(values[match[1]]), source.read_text())
        write(path, text, 0o600 if is_user else 0o644)
        shutil.chown(path, source.name if is_user else "root")
        paths.append(path)
    return paths


class Smtp(socketserver.StreamRequestHandler):
    """Records the sender and the recipients of each message."""

    def handle(self):
        self.wfile.write(b"220 lab\r\n")
        for line in self.rfile:
            if address := re.match(rb"(?:MAIL FROM|RCPT TO):<(.*?)>", line):
                write(LAB / "out/.mail", address[1].decode() + "\n")
            if line == b"DATA\r\n":
                self.wfile.write(b"354 continue\r\n")
                while self.rfile.readline() not in (b".\r\n", b""):
                    pass
            self.wfile.write(b"221 bye\r\n" if line == b"QUIT\r\n" else b"250 ok\r\n")


def start(*command):
    with (LAB / "log").open("w") as log:
        subprocess.Popen(command, env={"DAEMON_VARIABLE": "1"}, stdout=log, stderr=log, cwd="/")


def wait(what, missing, seconds):
    deadline = time.monotonic() + seconds
    while rest := missing():
        if time.monotonic() > deadline:
            sys.exit(f"timed out waiting for {what}: {rest}\n{(LAB / 'log').read_text()[-4000:]}")
        time.sleep(0.5)


def start_taskd(taskd, nodes, crontabs):
    write(LAB / "cluster.toml", run(taskd, "import", "crontab", "--on", nodes, *crontabs))
    add_user(*CAROL)
    server = socketserver.TCPServer(("127.0.0.1", 25), Smtp)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    start(taskd, "serve", "--config", "/etc/taskd/taskd.toml", "--embedded", "--data-dir", LAB / "data")
    command = [taskd, "config", "apply", LAB / "cluster.toml"]

    def error():
        done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=120)
        return done.returncode and done.stderr

    wait("config apply", error, 90)


def read_job(directory):
    job = {file.name: file.read_bytes().decode() for file in directory.iterdir()}
    variables = (entry.split("=", 1) for entry in job.pop("variables").split("\0") if entry)
    job["directory"] = job["directory"].strip()
    return job | {f"${name}": value for name, value in variables}


def main(side, taskd, cron, offset_hours):
    isolate(cron, offset_hours)
    crontabs = install_crontabs(offset_hours)
    if side == "cron":
        add_user(*CAROL)
        start(cron / "usr/sbin/cron", "-f")
    else:
        write(Path("/etc/taskd/taskd.toml"), NODE)
        start_taskd(taskd, side, crontabs)
    out = LAB / "out"
    names = {name for path in crontabs for name in re.findall(r"case-[a-z-]+", path.read_text())}
    due = {name for name in names if not name.startswith("case-never-")}
    wait("jobs", lambda: due - set(os.listdir(out)), 180)

    def mail():
        return sorted(set((out / ".mail").read_text().split()))

    wait("mail", lambda: len(mail()) <= RECIPIENTS, 90)
    jobs = {directory.name: read_job(directory) for directory in out.glob("case-*")}
    if unexpected := jobs.keys() - due:
        sys.exit(f"these jobs must not run: {unexpected}")
    json.dump({"jobs": jobs, "mail": mail()}, sys.stdout)


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], Path(sys.argv[3]), int(sys.argv[4]))
