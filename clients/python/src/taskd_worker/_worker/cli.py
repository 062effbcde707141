"""Command-line arguments of `taskd-worker`."""

from __future__ import annotations

import argparse
import os
import re
import select
import signal
import socket
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from typing import Any

from .. import __version__
from .._duration import seconds
from .._encoding import json as _json
from .._outbox.sql import Statements
from . import check, histories, loading, logs, outbox_commands, output

# The limits of the worker protocol.
_SLOTS_MAX = 4096
_NAME_BYTES_MAX = 256

_CONCURRENCY = 8
_SHUTDOWN_SECONDS = 25.0

# Celery's worker waits without a limit, because an interrupted task without `acks_late` does not run again.
_CELERY_SHUTDOWN_SECONDS = 86_400.0

_CELERY_POOLS = {"threads": "thread", "prefork": "process"}

_UNSUPPORTED_PLATFORM = (
    f"a worker cannot run on this platform ({sys.platform}), because it needs the processes and signals of "
    "Linux or macOS: run it in a container or in WSL. Submitting tasks and test mode work on any platform"
)


def main(argv: Sequence[str] | None = None) -> int:
    parser = _parser()
    try:
        args = parser.parse_args(argv)
    finally:
        # `--help` and `--version` leave their text in the buffer.
        output.write("")
    if getattr(args, "action", None) == "schema":
        return outbox_commands.run(args, "")
    if args.command == "reload":
        return _reload(args.pid)
    if sum(map(bool, [args.target, args.django, args.celery])) != 1:
        parser.error("specify either MODULE:APP, --django SETTINGS or --celery APP")
    if args.backend and not args.django:
        parser.error("--backend requires --django")
    if getattr(args, "action", None) == "cancel" and not (args.kind or args.invalid or args.all):
        parser.error("select the rows with --kind, --invalid or --all")
    if args.command in ("relay", "outbox"):
        return outbox_commands.run(args, _name(args))
    if args.command == "check":
        return check.run(loading.config_of(args))
    if not _can_supervise():
        print(f"taskd-worker: {_UNSUPPORTED_PLATFORM}", file=sys.stderr)
        return 1
    # The modules of the supervisor can be imported only on the platforms that it supports.
    from .session import LABELS_MAX

    args.celery_options = {"concurrency": args.concurrency, "pool": args.pool}
    args.concurrency = args.concurrency or _CONCURRENCY
    if args.celery:
        if args.processes:
            parser.error("--celery requires the process pool: set the number of processes with --concurrency")
        args.pool = "process"
    if args.shutdown_timeout is None:
        args.shutdown_timeout = _CELERY_SHUTDOWN_SECONDS if args.celery else _SHUTDOWN_SECONDS
    if args.processes is None:
        args.processes = 1
    elif args.pool is None:
        args.pool = "thread"
    if args.pool == "process" and args.processes != 1:
        parser.error("with --pool process, set the number of processes with --concurrency")
    if args.processes * args.concurrency > _SLOTS_MAX:
        parser.error(f"--processes times --concurrency must not exceed {_SLOTS_MAX}")
    if len(args.label) > LABELS_MAX:
        parser.error(f"a worker can have at most {LABELS_MAX} labels")
    cache_bytes = os.environ.get("TASKD_WORKFLOW_CACHE_BYTES") or str(histories.DEFAULT_BYTES)
    if not re.fullmatch(r"[0-9]{1,15}", cache_bytes):
        parser.error(f"invalid TASKD_WORKFLOW_CACHE_BYTES {cache_bytes!r:.80}: expected a number of bytes")
    args.cache_bytes = int(cache_bytes)
    # Until the supervisor handles signals, SIGTERM must also run the cleanup.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        return _run(args)
    except KeyboardInterrupt:
        return 0


def _reload(pid: int) -> int:
    if sys.platform != "linux":
        print("taskd-worker: reload requires Linux: send SIGHUP to the worker instead", file=sys.stderr)
        return 1
    from . import reloads

    return reloads.run(pid)


def _can_supervise() -> bool:
    """Returns true if the platform has the means to stop handlers when a lease expires."""
    needs = [(os, "fork"), (os, "killpg"), (select, "poll"), (signal, "pthread_sigmask")]
    return all(hasattr(module, name) for module, name in needs)


def _run(args: argparse.Namespace) -> int:
    from .supervisor import Config, Supervisor

    with ExitStack() as stack:
        node = None
        if args.command == "dev":
            from .dev import DevError, running_node

            try:
                node = stack.enter_context(running_node(args.port))
            except DevError as error:
                print(f"taskd-worker: {error}", file=sys.stderr)
                return 1
        stack.enter_context(logs.in_background(args.log_level.upper()))
        if node:
            output.write(f"Web UI: {node.web_url}\nCLI:    {node.cli} task list\n")
            for name in ("TASKD_URL", "TASKD_CONNECTION_FILE"):
                if os.environ.pop(name, None):
                    logs.log.warning("%s is set: unset it so that clients use the development node", name)
            os.environ["TASKD_URL"] = node.url
            os.environ.pop("TASKD_BEARER", None)
        child = {
            **loading.config_of(args),
            "pool": args.pool,
            "tasks_max": args.max_tasks_per_process,
            "memory_max": args.max_memory_per_process,
            "name": _name(args),
            "queues": args.queue,
            "celery_options": args.celery_options,
            "concurrency": args.concurrency,
            "cache_bytes": args.cache_bytes,
            "dev_url": node.url if node else None,
        }
        config = Config(
            processes=args.processes,
            name=_name(args),
            labels=dict(args.label),
            shutdown_timeout=args.shutdown_timeout,
            kill_grace=args.kill_grace,
            cache_bytes=args.cache_bytes,
            child=child,
            relay=not args.no_relay,
        )
        return Supervisor(config, node.process if node else None).run()


def _name(args: argparse.Namespace) -> str:
    return _json.truncated(getattr(args, "name", None) or socket.gethostname(), _NAME_BYTES_MAX)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="taskd-worker", description="Run Python functions as taskd tasks.")
    parser.add_argument("--version", action="version", version=f"taskd-worker {__version__}")
    commands = parser.add_subparsers(dest="command", required=True)
    environment = (
        "Set TASKD_CONNECTION_FILE, or TASKD_URL, TASKD_BEARER and TASKD_CA_FILE, to select the cluster."
    )
    run = commands.add_parser("run", help="run a worker", epilog=environment)
    dev = commands.add_parser("dev", help="run a worker and a private node, with its state in .taskd")
    relay = commands.add_parser("relay", help="run only the relay of the app's outbox", epilog=environment)
    relay.add_argument("--name", help="name of the relay (default: the host name)")
    reload = commands.add_parser(
        "reload",
        help="reload a running worker's app, and wait for the result",
        description="The exit code is 0 once new tasks use the new code, and 1 if the worker cannot load it.",
    )
    reload.add_argument("pid", metavar="PID", type=_integer(1, 2**31 - 1), help="ID of the worker's process")
    checker = commands.add_parser(
        "check",
        help="check that the app's code replays the open workflows",
        description="The exit code is 0 if all open workflows replay, 1 if some do not, and 2 if the check "
        "is incomplete. The command changes nothing.",
        epilog=environment,
    )
    for command in (run, dev, checker, relay, *_outbox_parsers(commands)):
        add = command.add_argument
        add("target", nargs="?", type=_target, metavar="MODULE:APP", help="the app, such as shop:app")
        add(
            "--django",
            metavar="SETTINGS",
            help="run the tasks of the Django project with this settings module",
        )
        add("--celery", metavar="APP", help="run the Celery application that `celery -A APP` selects")
        add("--backend", metavar="ALIAS", help="entry of Django's TASKS setting (default: default)")
        add("--log-level", choices=["debug", "info", "warning", "error"], type=str.lower, default="info")
    for command in (run, dev):
        add = command.add_argument
        add(
            "--queue",
            metavar="NAME",
            type=_names,
            action="extend",
            default=[],
            help="queue to run; repeatable or comma-separated (default: all)",
        )
        add(
            "--pool",
            choices=["thread", "process"],
            type=lambda name: _CELERY_POOLS.get(name, name),
            help="run each task in a thread, or in its own process (default: thread, or process if "
            "the app has an edition and synchronous handlers)",
        )
        count = _integer(1, _SLOTS_MAX)
        add(
            "--processes",
            metavar="N",
            type=count,
            help="processes of the thread pool (default: 1)",
        )
        add(
            "--concurrency",
            metavar="M",
            type=count,
            help="tasks per process, or processes of the process pool (default: 8, or Celery's "
            "worker_concurrency)",
        )
        add(
            "--max-tasks-per-process",
            metavar="N",
            type=_integer(1, 10**9),
            help="replace a process after this many tasks",
        )
        add(
            "--max-memory-per-process",
            metavar="SIZE",
            type=_size,
            help="replace a process whose resident memory exceeds this size after a task, such as 512MiB",
        )
        add("--name", help="name of the worker (default: the host name)")
        add("--label", metavar="KEY=VALUE", type=_label, action="append", default=[], help="worker label")
        add(
            "--shutdown-timeout",
            metavar="DURATION",
            type=_duration,
            help="time that tasks have to finish after SIGTERM (default: 25s, or 1d with --celery)",
        )
        add(
            "--kill-grace",
            metavar="DURATION",
            type=_duration,
            default=2.0,
            help="time that a handler has to stop before its process is killed (default: 2s)",
        )
        add("--no-relay", action="store_true", help="leave the app's outbox to other relays")
    dev.add_argument("--port", type=_integer(0, 65535), default=0, help="port of the web UI (default: any)")
    return parser


def _outbox_parsers(commands: Any) -> list[argparse.ArgumentParser]:
    """Adds the command `outbox`, and returns those of its subcommands that take an app."""
    outbox = commands.add_parser("outbox", help="inspect or change the rows of the app's outbox")
    actions = outbox.add_subparsers(dest="action", required=True)
    schema = actions.add_parser("schema", help="print the SQL that creates the tables")
    database = schema.add_mutually_exclusive_group()
    database.add_argument("--sqlite", action="store_true", help="for SQLite instead of PostgreSQL")
    database.add_argument(
        "--schema", metavar="NAME", type=_schema, help="the PostgreSQL schema of the tables"
    )
    status = actions.add_parser("status", help="show the relay, its lag and the number of rows")
    cancel = actions.add_parser("cancel", help="cancel rows that have not been submitted")
    rows = cancel.add_mutually_exclusive_group()
    rows.add_argument("--all", action="store_true", help="the pending rows of all kinds")
    rows.add_argument("--invalid", action="store_true", help="the invalid rows instead of the pending ones")
    resend = actions.add_parser("resend", help="submit rows again")
    rows = resend.add_mutually_exclusive_group(required=True)
    rows.add_argument("--since", metavar="DURATION", type=_duration, help="the rows sent within this time")
    rows.add_argument("--invalid", action="store_true", help="the invalid rows")
    for action in (cancel, resend):
        action.add_argument("--kind", help="only the rows of this kind")
    adopt = actions.add_parser("adopt", help="move the outbox and its pending rows to this cluster")
    return [status, cancel, resend, adopt]


def _schema(text: str) -> str:
    try:
        Statements(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    return text


def _target(text: str) -> str:
    module, _, attribute = text.partition(":")
    if not all(module.split(".")) or "/" in module or not attribute.isidentifier():
        raise argparse.ArgumentTypeError(f"expected MODULE:APP, such as shop:app, but got {text!r}")
    return text


def _integer(low: int, high: int) -> Callable[[str], int]:
    def integer(text: str) -> int:
        if not low <= int(text) <= high:
            raise argparse.ArgumentTypeError(f"expected a number from {low} to {high}")
        return int(text)

    return integer


def _names(text: str) -> list[str]:
    names = [name.strip() for name in text.split(",")]
    if not all(names):
        raise argparse.ArgumentTypeError(f"expected names separated by commas, but got {text!r}")
    return names


def _size(text: str) -> int:
    # The unit is required, because Celery's corresponding option counts kilobytes.
    if match := re.fullmatch(r"(\d{1,12}(?:\.\d+)?) ?([kmg])(i?b?)", text.lower()):
        number, prefix, suffix = match.groups()
        if size := int(float(number) * (1000 if suffix == "b" else 1024) ** ("kmg".index(prefix) + 1)):
            return size
    raise argparse.ArgumentTypeError(f"expected a size such as 512MiB, but got {text!r}")


def _label(text: str) -> tuple[str, str]:
    key, separator, value = text.partition("=")
    if not key or not separator or not text.isprintable():
        raise argparse.ArgumentTypeError(f"expected KEY=VALUE, but got {text!r}")
    return key, value


def _duration(text: str) -> float:
    try:
        return seconds(float(text) if text.replace(".", "", 1).isdecimal() else text, "duration")
    except ValueError:
        raise argparse.ArgumentTypeError(f"expected a duration such as 25s, but got {text!r}") from None
