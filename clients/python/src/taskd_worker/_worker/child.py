"""The entry point of a handler process and of a fork parent."""

import atexit
import faulthandler
import json
import logging
import os
import signal
import socket
import sys
import threading
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NoReturn

from .._app import App
from .._endpoints import Settings
from . import channel, fork_parent, guard, incidents, loading, offloading, streams
from .children import Children
from .executor import Executor
from .process_executor import ProcessExecutor
from .thread_executor import ThreadExecutor

_SUPERVISOR_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def main(config: dict[str, Any], descriptors: list[int]) -> None:
    sock, dump, children = _attach(*descriptors)
    guard.signal_on_parent_death(signal.SIGKILL)
    _restore_signals_in_forks()
    streams.install()
    if not faulthandler.is_enabled():
        faulthandler.enable(dump, all_threads=False)
    offloading.install()
    with _reporting_errors(sock):
        app = loading.load(config)
        settings = loading.configure(app, config)
        if not config["pool"]:
            config = loading.with_default_pool(app, config)
            sock.sendall(channel.encode("pool", config["pool"]))
        if app._pool_size:
            sock.sendall(channel.encode("size", app._pool_size))
    startup_hook = "a receiver of worker_process_init" if config["celery"] else "@app.on_startup"
    if config["pool"] == "thread":
        _serve(ThreadExecutor(app, config, sock, children), app, settings, config, sock)
    elif config["pool"] == "spawn":
        _serve(ProcessExecutor(app, config, sock, children, dump), app, settings, config, sock)
    elif forked := fork_parent.serve(sock, startup_hook, app._parent_timer):
        os.close(children.descriptor)
        _run_forked(forked, app, settings, config, dump)
    # The descriptor stays open during the application's exit handlers.
    sock.detach()


def _attach(
    channel_fd: int, guard_fd: int, dump: int, children_fd: int
) -> tuple[socket.socket, int, Children]:
    """Starts the guard, and returns the channel, the descriptor for `faulthandler` and the subprocesses."""
    # Service managers signal every process of a service, but only the supervisor decides when to stop.
    # Unlike SIG_IGN, a handler is not inherited by the programs that tasks execute.
    for number in _SUPERVISOR_SIGNALS:
        signal.signal(number, lambda *_: None)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    children = Children(children_fd)
    guard.start(guard_fd, channel_fd, children)
    os.set_inheritable(children_fd, False)
    os.set_inheritable(dump, False)
    sock = socket.socket(fileno=channel_fd)
    sock.set_inheritable(False)
    # The application may have set a default timeout before the fork.
    sock.setblocking(True)
    # The end of the channel tells the supervisor that this process has exited.
    os.register_at_fork(after_in_child=sock.close)
    return sock, dump, children


def _run_forked(
    forked: fork_parent.Forked, app: App, settings: Settings, config: dict[str, Any], dump: int
) -> NoReturn:
    code = 1
    try:
        os.setpgid(0, 0)
        sock, own_dump, children = _attach(*forked.descriptors)
        os.dup2(own_dump, dump, inheritable=False)
        os.close(own_dump)
        channel.Sender(sock).send("forked", os.getpid())
        forked.inheritance.after_fork()
        app._process_index = forked.position
        app._process_kind = forked.kind
        app._process_skips_hooks = forked.skips_hooks
        config = {**config, "incidents": forked.incidents}
        _serve(ProcessExecutor(app, config, sock, children, dump), app, settings, config, sock)
        atexit._run_exitfuncs()
        logging.shutdown()
        code = 0
    except BaseException:  # noqa: BLE001 - the process exits
        traceback.print_exc()
    finally:
        fork_parent.flush_output()
        os._exit(code)


def _serve(
    executor: Executor, app: App, settings: Settings, config: dict[str, Any], sock: socket.socket
) -> None:
    with _reporting_errors(sock):
        executor.prepare()
        loading.reject_green_threads(config)
        description = {
            **loading.describe(app, config),
            "reads_references": True,
            "sends_logs": executor.sends_logs,
        }
        # A supervisor of release 0.6 that has reloaded this code accepts only the first three settings.
        description.update(settings=settings[:3], more_settings=settings[3:])
    incidents.report(config["incidents"])
    executor.sender.send("ready", description)
    executor.serve()
    if not all(work.is_lingering for work in executor.running.copy().values()):
        guard.kill_own_group(executor.children)
    executor.shut_down()


@contextmanager
def _reporting_errors(sock: socket.socket) -> Iterator[None]:
    try:
        yield
    except BaseException as error:  # noqa: BLE001 - the supervisor reports it
        sock.sendall(channel.encode("error", _describe(error)))
        os._exit(1)


def _describe(error: BaseException) -> str:
    if isinstance(error, loading.LoadError):
        return str(error)
    frames = error.__traceback__
    while frames and frames.tb_frame.f_globals.get("__package__") in (__package__, "importlib"):
        frames = frames.tb_next
    return "\n" + "".join(traceback.format_exception(type(error), error, frames)).rstrip()


def _restore_signals_in_forks() -> None:
    """Lets `multiprocessing` terminate the processes that a handler forks."""
    saved = threading.local()

    # A signal that reached the inherited handler would be lost.
    def block() -> None:
        saved.mask = signal.pthread_sigmask(signal.SIG_BLOCK, _SUPERVISOR_SIGNALS)

    def unblock() -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, saved.mask)

    def restore() -> None:
        for number in _SUPERVISOR_SIGNALS:
            signal.signal(number, signal.SIG_DFL)
        unblock()

    os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=restore)


if __name__ == "__main__":
    main(*json.loads(sys.argv.pop()))
