"""The entry point of a handler process."""

import io
import json
import logging
import os
import signal
import socket
import sys
import traceback
from contextlib import suppress
from typing import Any

from .._endpoints import Settings
from . import channel, guard, loading, logs
from .executor import Executor

_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)


def main(config: dict[str, Any]) -> None:
    # Service managers signal every process of a service, but only the supervisor decides when to stop.
    # Unlike SIG_IGN, a handler is not inherited by the programs that tasks execute.
    for number in _STOP_SIGNALS:
        signal.signal(number, lambda *_: None)
    guard.start(config["guard_fd"], config["channel_fd"])
    os.register_at_fork(after_in_child=_restore_signals)
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)

    sock = socket.socket(fileno=config["channel_fd"])
    sock.set_inheritable(False)
    sender = channel.Sender(sock)
    try:
        executor, description = _load(config, sender)
    except BaseException as error:  # noqa: BLE001 - the supervisor reports it
        sender.send("error", _describe(error))
        os._exit(1)
    sender.send("ready", description)
    decoder = channel.Decoder()
    with suppress(ConnectionError):
        while data := sock.recv(channel.READ_BYTES):
            for kind, argument in decoder.feed(data):
                if kind == "start":
                    executor.start(argument)
                else:
                    executor.stop(argument)
    if executor.running:
        guard.kill_own_group()
    # The descriptor stays open during the application's exit handlers.
    sock.detach()


def _load(config: dict[str, Any], sender: channel.Sender) -> tuple[Executor, dict[str, Any]]:
    app = loading.load(config)
    _configure_logging(config)
    client = app._client
    if config["dev_url"]:
        if client.settings.url:
            logs.log.warning("the app sets its own URL, so other processes will not use the development node")
        client.reconfigure(Settings(config["dev_url"], "", None))
    try:
        settings = client.settings.resolved()
        settings.endpoints()
    except ValueError as error:
        raise loading.LoadError(str(error)) from None
    executor = Executor(app, config["concurrency"], sender)
    executor.prepare()
    return executor, {"kinds": sorted(app._tasks), "settings": tuple(settings), "schedules": app._schedules}


def _configure_logging(config: dict[str, Any]) -> None:
    """Logs to standard error, unless the application has configured logging."""
    logs.log.setLevel(config["log_level"])
    if not config["django"]:
        logging.basicConfig(format=logs.FORMAT, level=max(logs.log.level, logging.INFO))
    elif not logs.log.hasHandlers():
        # A root handler would repeat the messages that Django's own handlers print.
        handler = logging.StreamHandler()
        handler.setFormatter(logging.Formatter(logs.FORMAT))
        logs.log.addHandler(handler)


def _describe(error: BaseException) -> str:
    if isinstance(error, loading.LoadError):
        return str(error)
    frames = error.__traceback__
    while frames and frames.tb_frame.f_globals.get("__package__") in (__package__, "importlib"):
        frames = frames.tb_next
    return "\n" + "".join(traceback.format_exception(type(error), error, frames)).rstrip()


def _restore_signals() -> None:
    """Lets `multiprocessing` terminate the processes that a handler forks."""
    for number in _STOP_SIGNALS:
        signal.signal(number, signal.SIG_DFL)


if __name__ == "__main__":
    main(json.loads(sys.argv.pop()))
