"""A PostgreSQL server from an installation or from Debian's unpacked package."""

import contextlib
import os
import platform
import pwd
import shutil
import signal
import tempfile
from pathlib import Path

from .processes import Process, free_port, is_listening, poll, run


class Postgres:
    """A server that can be stopped and started again on the same port. `env` directs clients to it."""

    def __init__(self, stack: contextlib.ExitStack, package: Path, log: Path, fsync: bool = False) -> None:
        """`package` is the directory that contains `initdb`, or into which the package was unpacked."""
        self.env = {
            "PGHOST": "127.0.0.1",
            "PGPORT": str(free_port()),
            "PGUSER": "postgres",
            "PGDATABASE": "postgres",
        }
        self._log = log
        self._fsync = fsync
        # PostgreSQL does not run as root, and other users may be unable to read the checkout or `tmp_path`.
        self._home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="taskd-postgres-")))
        self._binaries = package
        if not (package / "initdb").exists():
            shutil.copytree(package / "usr", self._home / "usr", symlinks=True)
            (self._binaries,) = self._home.glob("usr/lib/postgresql/*/bin")
        self._launcher = ["env", f"LD_LIBRARY_PATH={self._home}/usr/lib/{platform.machine()}-linux-gnu"]
        if os.geteuid() == 0:
            user = pwd.getpwnam("nobody")
            run(["chown", "-R", user.pw_name, self._home])
            self._launcher += [
                "setpriv",
                f"--reuid={user.pw_uid}",
                f"--regid={user.pw_gid}",
                "--clear-groups",
            ]
        options = ["--no-sync", "--auth=trust", "--username=postgres", "--encoding=UTF8", "--locale=C"]
        run([*self._launcher, self._binaries / "initdb", *options, "data"], self._home)
        self._running = stack.enter_context(contextlib.ExitStack())
        self.start()

    def start(self) -> None:
        options = ["-D", "data", "-h", self.env["PGHOST"], "-p", self.env["PGPORT"], "-k", ""]
        options += [] if self._fsync else ["-F"]
        server = Process([*self._launcher, self._binaries / "postgres", *options], self._log, cwd=self._home)
        self._server = server
        self._running.callback(server.wait)
        self._running.callback(server.signal, signal.SIGINT)
        status = self._home / "data/postmaster.pid"
        server.until("PostgreSQL is ready", lambda: status.exists() and "ready" in status.read_text().split())

    def stop(self) -> None:
        """Aborts the open transactions, closes all connections and waits for the server to exit."""
        self._running.close()

    def copy_to(self, other: "Postgres", is_replica: bool = False) -> None:
        """Replaces the data of another server with a snapshot of this one. Both servers restart."""
        self.stop()
        other.stop()
        data = other._home / "data"
        shutil.rmtree(data)
        run(["cp", "-a", self._home / "data", data])
        if is_replica:
            run([*self._launcher, "touch", data / "standby.signal"])
            (data / "postgresql.auto.conf").write_text(f"primary_conninfo = '{self.url('postgres')}'\n")
        self.start()
        other.start()

    def promote(self) -> None:
        run([*self._launcher, self._binaries / "pg_ctl", "promote", "-D", "data"], self._home)

    def signal_all(self, number: signal.Signals) -> None:
        """Sends a signal to all processes of the server."""
        pid = self._server.child.pid
        # The list of children must not change.
        os.kill(pid, signal.SIGSTOP)
        for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(child), number)
        os.kill(pid, number)

    def crash(self) -> None:
        self.signal_all(signal.SIGKILL)
        self._running.close()
        status = self._home / "data/postmaster.pid"
        segment = status.read_text().splitlines()[6].split()[1]
        # PostgreSQL does not start while a process of the previous server has its shared memory.
        poll("the processes of PostgreSQL have exited", lambda: not _is_attached(segment))
        status.unlink()

    def url(self, database: str) -> str:
        return f"postgresql://postgres@{self.env['PGHOST']}:{self.env['PGPORT']}/{database}"


def _is_attached(segment: str) -> bool:
    names, *rows = (line.split() for line in Path("/proc/sysvipc/shm").read_text().splitlines())
    return any(row[names.index("shmid")] == segment and row[names.index("nattch")] != "0" for row in rows)


def start_pgbouncer(stack: contextlib.ExitStack, program: Path, server: Postgres, directory: Path) -> int:
    """Starts PgBouncer in transaction mode with two server connections, and returns its port."""
    port, config = free_port(), directory / "pgbouncer.ini"
    config.write_text(
        f"[databases]\n* = host=127.0.0.1 port={server.env['PGPORT']} user=postgres\n"
        f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = any\n"
        "pool_mode = transaction\ndefault_pool_size = 2\nserver_round_robin = 1\n"
        + ("user = nobody\n" if os.geteuid() == 0 else "")
    )
    bouncer = Process([program, config], directory / "pgbouncer.log")
    stack.callback(bouncer.close)
    bouncer.until("PgBouncer listens", lambda: is_listening(port))
    return port
