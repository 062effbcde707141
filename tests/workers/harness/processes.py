"""Child processes, ports and polling."""

import contextlib
import os
import random
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")
Command = Sequence[str | Path]

ROOT = Path(__file__).resolve().parents[3]
# The time limit for anything that normally takes a few seconds. The suites share the machine.
DEADLINE_S = 60.0

# A UDP socket with the same number reserves each TCP port against this suite and the concurrent ones.
_reservations: list[socket.socket] = []


def poll(what: str, probe: Callable[[], T | None], timeout_s: float = DEADLINE_S) -> T:
    """Returns the first true value that `probe` returns."""
    deadline, pause_s = time.monotonic() + timeout_s, 0.01
    while True:
        start = time.monotonic()
        if value := probe():
            return value
        now = time.monotonic()
        if now > deadline:
            raise TimeoutError(f"timed out after {timeout_s} s waiting for {what}")
        # Many probes start a process or open a database connection, and must leave CPU time for the others.
        time.sleep(max(pause_s, min(4 * (now - start), 0.25)))
        pause_s = min(pause_s * 1.5, 0.1)


def free_port(offsets: Sequence[int] = (0,)) -> int:
    """Returns a port below the ephemeral range, so that no outgoing connection takes it during a restart.

    The ports at `offsets` from it are reserved.
    """
    for _ in range(100):
        port = random.SystemRandom().randrange(12_000, 32_000)
        if all(_reserve(port + offset) for offset in offsets):
            return port
    raise OSError("found no free port in 100 tries")


def _reserve(port: int) -> bool:
    reservation = socket.socket(type=socket.SOCK_DGRAM)
    with socket.socket() as probe, contextlib.suppress(OSError):
        reservation.bind(("127.0.0.1", port))
        probe.bind(("127.0.0.1", port))
        _reservations.append(reservation)
        return True
    reservation.close()
    return False


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def is_running(pid: int) -> bool:
    """Returns false if the process does not exist or is a zombie."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] not in "ZX"
    except (FileNotFoundError, ProcessLookupError):
        return False


def descendants(pid: int) -> set[int]:
    found: set[int] = set()
    for children in Path(f"/proc/{pid}/task").glob("*/children"):
        with contextlib.suppress(OSError):
            for child in map(int, children.read_text().split()):
                found |= {child, *descendants(child)}
    return found


def find_program(variable: str, name: str) -> Path | None:
    """Returns the program that an environment variable names, or else the one on the path."""
    found = os.environ.get(variable) or shutil.which(name)
    return Path(found).absolute() if found else None


def environment(extra: Mapping[str, str] | None = None) -> dict[str, str]:
    """Returns the environment for a child, without settings that could direct it to another server."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("TASKD_", "PG"))}
    # Otherwise, each of the many Python processes would compile the SDK again.
    inherited.pop("PYTHONDONTWRITEBYTECODE", None)
    # Node.js would parse the system's certificates at each start, although it connects only to test servers.
    # The soak passes the certificate of its cluster in the same variable.
    if inherited.get("NODE_EXTRA_CA_CERTS", "").startswith("/etc/"):
        del inherited["NODE_EXTRA_CA_CERTS"]
    return {**inherited, **(extra or {})}


def run(
    command: Command, cwd: Path | None = None, env: Mapping[str, str] | None = None, check: bool = True
) -> str:
    """Runs a command, and returns its standard output. With `check`, the command must succeed."""
    done = subprocess.run(
        command,
        cwd=cwd,
        env=environment(env),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=5 * DEADLINE_S,
        check=False,
    )
    if check and done.returncode != 0:
        raise RuntimeError(f"{command} exited with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout


class Process:
    """A child process that appends its output to a log file. `close` kills it."""

    def __init__(
        self,
        command: Command,
        log: Path,
        *,
        cwd: Path | None = None,
        env: Mapping[str, str] | None = None,
        piped: bool = False,
        group: bool = False,
    ) -> None:
        """With `piped`, only standard error is logged.

        With `group`, signals also reach the descendants; the caller must have no other threads.
        """
        self.log = log
        self._group = group
        with log.open("ab") as output:
            self.child = subprocess.Popen(
                command,
                cwd=cwd or log.parent,
                env=environment(env),
                stdin=subprocess.PIPE if piped else subprocess.DEVNULL,
                stdout=subprocess.PIPE if piped else output,
                stderr=output,
                # A new session would get its own share of the CPU, regardless of its nice value.
                preexec_fn=os.setpgrp if group else None,  # noqa: PLW1509
            )

    def signal(self, number: signal.Signals) -> None:
        if self._group and self.child.returncode is None:
            os.killpg(self.child.pid, number)
        else:
            self.child.send_signal(number)

    def wait(self) -> int:
        return self.child.wait(DEADLINE_S)

    def output(self) -> str:
        return self.log.read_text(errors="replace")

    def finish(self, timeout_s: float = DEADLINE_S) -> str:
        """Waits for a successful exit, and returns the output."""
        if code := self.child.wait(timeout_s):
            raise RuntimeError(f"exit code {code}:\n{self.output()[-4000:]}")
        return self.output()

    def until(self, what: str, probe: Callable[[], T | None], timeout_s: float = DEADLINE_S) -> T:
        """Polls like `poll`, but fails immediately if the process exits."""

        def checked() -> T | None:
            if self.child.poll() is not None:
                raise RuntimeError(
                    f"exit code {self.child.returncode} before {what}:\n{self.output()[-4000:]}"
                )
            return probe()

        return poll(f"{what} (see {self.log})", checked, timeout_s)

    def close(self) -> None:
        self.signal(signal.SIGKILL)
        self.wait()
