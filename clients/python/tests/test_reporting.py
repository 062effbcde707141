"""Failures reach Sentry and the log. Each test has its own process, because both are global."""

import json
import subprocess
import sys

import pytest
from processes import environment

SENTRY = """
import asyncio, json, logging, sys, sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration
from taskd_worker import App, Interrupted, Retry, Snooze

def record(event, hint):
    error, retries = event["exception"]["values"][-1], event["contexts"]["taskd"]["retries_left"]
    print(json.dumps([event["transaction"], error["type"], retries, event.get("user", {}).get("id")]))
    return event

class Discard(sentry_sdk.Transport):
    def capture_envelope(self, envelope): pass

integrations = [LoggingIntegration(event_level=logging.ERROR)] if sys.argv[1] == "logging" else []
sentry_sdk.init(
    transport=Discard(), before_send=record, auto_enabling_integrations=False, integrations=integrations
)
app = App("a")

@app.task
async def invoice(user):
    sentry_sdk.set_user({"id": user})
    await asyncio.sleep(0)
    raise KeyError

@app.task(retries=1, retry_on=OSError)
def expected(): raise OSError

@app.task(retries=1)
def stop(how):
    raise {"bug": ValueError(), "retry": Retry(), "snooze": Snooze(1)}.get(how) or Interrupted(how)

async def main():
    await asyncio.gather(invoice.asubmit("ada"), invoice.asubmit("bob"))

with app.testing():
    asyncio.run(main())
    expected.submit()
    stop.submit_many([["bug"], ["retry"], ["snooze"]])
    stop.using(retries=0).submit_many([["cancelled"], ["timed_out"]])
"""

DICT_CONFIG = """
import logging.config
from taskd_worker import App

app = App("a")

@app.task
def broken():
    handler = {"class": "logging.StreamHandler", "stream": "ext://sys.stdout"}
    logging.config.dictConfig({"version": 1, "handlers": {"out": handler}, "root": {"handlers": ["out"]}})
    raise ValueError("no such order")

with app.testing():
    broken.submit()
"""


def output(*arguments: str) -> str:
    return subprocess.check_output(
        [sys.executable, "-c", *arguments], env=environment(), text=True, timeout=120
    )


@pytest.mark.parametrize("setup", ["default", "logging"])
def test_sentry_receives_each_failure_once_with_its_own_scope(setup: str) -> None:
    assert [json.loads(line) for line in output(SENTRY, setup).splitlines()] == [
        ["a.invoice", "KeyError", 0, "ada"],
        ["a.invoice", "KeyError", 0, "bob"],
        ["a.expected", "OSError", 0, None],
        ["a.stop", "ValueError", 1, None],
        ["a.stop", "ValueError", 0, None],
        ["a.stop", "Retry", 0, None],
        ["a.stop", "Interrupted", 0, None],
    ]


def test_failures_are_logged_after_dict_config() -> None:
    assert "ValueError: no such order" in output(DICT_CONFIG)
