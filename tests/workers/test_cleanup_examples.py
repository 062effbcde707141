"""Fails each step of the examples with a cleanup twice in a row, follows the hints, and checks the data."""

import contextlib
import os
import re
import select
import signal
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from harness.cluster import Node, single_node
from harness.processes import ROOT, Process, environment, poll, run
from harness.sdks import CLIENTS
from harness.shop import Job, Shop

if sys.version_info >= (3, 11):
    import tomllib
else:
    import tomli as tomllib

# The failing steps of a case, each with the point at which it fails.
Faults = dict[str, str]

UPGRADE = "docs/concepts/jobs.md:upgrade"
# This job has no data to lose. test_recipes.py runs it with Podman.
CONTAINER = "docs/guides/recipes.md"
FULFILLMENT = "examples/fulfillment/fulfillment.py"

# The manual's former example, with an explicit path for its dump.
OLD_UPGRADE = """
step.dump = { command = ["shop", "dump", "/srv/dump"], once = true }
step.install = { command = ["shop", "install"], after = ["dump"] }
step.migrate = { command = ["shop", "migrate"], after = ["install"] }
step.uninstall = { command = ["shop", "uninstall"], undoes = "install", on = "failure" }
step.restore = { command = ["shop", "restore", "/srv/dump"], undoes = "migrate", on = "failure" }
"""


def find_examples(pattern: str) -> Iterator[tuple[str, str]]:
    """Yields the path and the text of each example file or code block that matches."""
    for glob in ("README.md", "clients/*/README.md", "docs/**/*", "examples/**/*"):
        for file in sorted(ROOT.glob(glob)):
            path = file.relative_to(ROOT)
            is_installed = {"node_modules", "site-packages"} & set(path.parts)
            if is_installed or file.suffix not in (".md", ".toml", ".py", ".js", ".mjs", ".ts", ".rs", ".sh"):
                continue
            text = file.read_text(encoding="utf-8")
            blocks = re.split(r"(?m)^ *```.*\n", text)[1::2] if file.suffix == ".md" else [text]
            yield from ((str(path), block) for block in blocks if re.search(pattern, block))


SOURCES = list(find_examples(r"\bundoes\s*="))
JOBS = [
    (f"{path}:{name}", job)
    for path, text in SOURCES
    if path != CONTAINER
    for name, job in tomllib.loads(text)["job"].items()
]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory, taskd: Path) -> Iterator[Node]:
    settings = {"coordination.session_timeout": "20s", "exec.allow": True, "node.slots": 8}
    with contextlib.closing(single_node(taskd, tmp_path_factory.mktemp("cleanups"), settings)) as node:
        yield node


def cases_of(job: Job, fault: str) -> Iterator[Faults]:
    steps = job["step"]
    cleanups = [name for name, step in steps.items() if "undoes" in step and step.get("on") != "failure"]
    for name, step in steps.items():
        if step.get("on") == "failure":
            # A rollback needs another failure: of its setup, or of a cleanup, after which it runs last.
            yield {name: fault, step["undoes"]: "halfway"}
            yield from ({name: fault, cleanup: "after"} for cleanup in cleanups)
        elif "sleep" not in step:
            yield {name: "rejected" if "signal" in step else fault}


def follow_hint(node: Node, id: str) -> None:
    why = node.cli("task", "why", id)
    command = re.search(r"(?m)^hint: .*?taskd ((?:task retry|job resume) [^;\n]*)", why)
    assert command, why
    node.cli(*command[1].split())


def finish(node: Node, id: str, *, reject: bool = False) -> str:
    """Responds to the approvals of a run, and returns its final state."""

    def final_state() -> str | None:
        why = node.get(f"/v1/tasks/{id}/why")
        if hint := re.search(r"taskd (task signal \w+ \w+)", why.get("remedy") or ""):
            node.cli(*hint[1].split(), *(["--reject"] if reject else []))
        return why["state"] if why["state"] in ("succeeded", "failed") else None

    return poll(f"the end of {id}", final_state)


def fail_twice(node: Node, job: Job, shop: Shop, faults: Faults) -> None:
    name, fault = next(iter(faults.items()))
    has_rollback = any(step.get("on") == "failure" for step in job["step"].values())
    is_undone = not any("undoes" in job["step"][step] for step in faults)
    dumps: dict[str, str] = {}
    shop.inject(faults)
    id = node.post(f"/v1/jobs/{shop.root.name}/runs", {})["id"]
    for number, next_faults in enumerate([faults, {}]):
        assert finish(node, id, reject=fault == "rejected") == "failed", faults
        assert fault == "rejected" or f"{name}:{fault}" in shop.steps(), faults
        if shop.is_up():
            shop.check_data()
            shop.write()
        if has_rollback and is_undone:
            assert shop.is_in_service(), faults
            assert shop.release() == f"1.0.{number}", faults
            # The next rollback must return to this release.
            shop.install(f"1.0.{number + 1}")
        dumps = shop.dumps() | dumps
        shop.inject(next_faults)
        follow_hint(node, id)
    assert finish(node, id) == "succeeded", (faults, shop.steps())
    shop.check_data()
    assert shop.is_in_service(), faults
    assert dumps.items() <= shop.dumps().items(), f"a dump was overwritten: {faults}"


def check_job(node: Node, directory: Path, job: Job, cases: list[Faults]) -> None:
    shops = [Shop(directory / f"case-{number}") for number in range(len(cases))]
    config = directory / "cluster.toml"
    config.write_text("".join(shop.adapt(job) for shop in shops))
    node.cli("config", "apply", "--remove", str(config))
    with ThreadPoolExecutor(6) as pool:
        list(pool.map(lambda shop, faults: fail_twice(node, job, shop, faults), shops, cases))


@pytest.mark.parametrize("job", [pytest.param(job, id=name) for name, job in JOBS])
@pytest.mark.parametrize(
    "fault", ["halfway", *(pytest.param(fault, marks=pytest.mark.long) for fault in ("before", "after"))]
)
def test_a_job_loses_no_write(node: Node, tmp_path: Path, job: Job, fault: str) -> None:
    check_job(node, tmp_path, job, list(cases_of(job, fault)))


def test_the_old_rollback_example_loses_writes(node: Node, tmp_path: Path) -> None:
    with pytest.raises(AssertionError, match="acknowledged writes are lost"):
        check_job(node, tmp_path, tomllib.loads(OLD_UPGRADE), [{"migrate": "halfway"}])


def test_a_terminal_gets_time_to_interrupt_but_no_prompt(
    node: Node, taskd: Path, stack: contextlib.ExitStack, tmp_path: Path
) -> None:
    job = OLD_UPGRADE.replace('"shop", "migrate"', '"false"').replace('"shop"', '"true"')
    (tmp_path / "old.toml").write_text(f"[job.old]{job}")
    node.cli("config", "apply", "--remove", str(tmp_path / "old.toml"))
    id = node.post("/v1/jobs/old/runs", {})["id"]
    assert finish(node, id) == "failed"
    revision = node.get(f"/v1/tasks/{id}")["revision"]
    screen, terminal = os.openpty()
    stack.callback(os.close, screen)
    stack.callback(os.close, terminal)

    def start(*args: str) -> subprocess.Popen[bytes]:
        env = environment() | {"TASKD_ADDR": node.address, "TERM": "xterm"}
        command = [taskd, *args, id]
        process = subprocess.Popen(command, stdin=terminal, stdout=terminal, stderr=terminal, env=env)
        stack.callback(process.kill)
        text = b""
        while b"Ctrl-C" not in text:
            assert select.select([screen], [], [], 30)[0], text
            text += os.read(screen, 4096)
        assert b"--from dump" in text
        return process

    interrupted = start("job", "resume")
    # A background job ignores SIGINT.
    interrupted.send_signal(signal.SIGTERM)
    assert interrupted.wait(30) != 0
    assert node.get(f"/v1/tasks/{id}")["revision"] == revision
    assert start("task", "retry").wait(60) == 0
    assert node.get(f"/v1/tasks/{id}")["revision"] > revision


@pytest.mark.parametrize(
    ("step", "script", "faults"),
    [
        ("start", "systemctl start shop", {"restore": "halfway", "migrate": "halfway"}),
        ("restore", "cat dump.* | shop restore", {"start": "halfway"}),
    ],
)
def test_the_rollback_example_needs_its_guards(
    node: Node, tmp_path: Path, step: str, script: str, faults: Faults
) -> None:
    job = dict(JOBS)[UPGRADE]
    steps = job["step"] | {step: job["step"][step] | {"command": ["sh", "-c", script]}}
    with pytest.raises(AssertionError, match="acknowledged writes are lost"):
        check_job(node, tmp_path, job | {"step": steps}, [faults])


def test_only_the_container_causes_a_warning(taskd: Path, tmp_path: Path) -> None:
    config = tmp_path / "cluster.toml"
    for path, text in SOURCES:
        config.write_text(text)
        command = [taskd, "config", "check", config.name]
        output = subprocess.check_output(command, cwd=tmp_path, env=environment(), stderr=subprocess.STDOUT)
        assert output.count(b"warning") == (path == CONTAINER), path


def test_each_workflow_with_a_cleanup_is_covered() -> None:
    # The guide has only the first two lines of the fulfillment workflow, with tasks that store nothing.
    assert [path for path, _ in find_examples(r"\.cleanup\(")] == ["docs/guides/workflows.md", FULFILLMENT]


def test_fulfillment_refunds_exactly_the_failed_orders(
    node: Node, stack: contextlib.ExitStack, tmp_path: Path
) -> None:
    source = (ROOT / FULFILLMENT).read_text()
    (tmp_path / "fulfillment.py").write_text(re.sub(r"retries=\d+", "retries=0", source))
    env = {"TASKD_URL": node.url, "PYTHONPATH": str(CLIENTS / "python/src")}
    db = sqlite3.connect(tmp_path / "fulfillment.db", timeout=60, isolation_level=None)
    stack.callback(db.close)

    def place(item: str) -> str:
        return run([sys.executable, "fulfillment.py", "place", item], tmp_path, env).split()[-1]

    # A refunded order is not resumed, so each failure of `charge` or `pack` takes a new one.
    *failing, unrefunded, delivered = map(place, ["tea", "tea", "tea", "tea", "vase", "tea"])
    for step, event in {
        "charge": "INSERT ON payments WHEN new.order_id IN (1, 2)",
        "pack": "INSERT ON parcels WHEN new.order_id IN (3, 4)",
        "refund": "UPDATE ON payments WHEN new.order_id = 5",
    }.items():
        db.execute(f"CREATE TRIGGER {step} BEFORE {event} BEGIN SELECT RAISE(ABORT, 'injected'); END")
    command = [sys.executable, "-m", "taskd_worker", "run", "fulfillment:app"]
    worker = Process(command, tmp_path / "worker.log", env=env)
    stack.callback(worker.close)
    orders = [*failing, unrefunded, delivered]
    worker.until("the orders are relayed", lambda: all(node.passes(f"/v1/tasks/{id}") for id in orders))

    for id in [*failing, unrefunded]:
        assert finish(node, id) == "failed"
        follow_hint(node, id)
        assert finish(node, id) == "failed"
    db.execute("DROP TRIGGER refund")
    follow_hint(node, unrefunded)
    assert finish(node, unrefunded) == "failed"
    node.cli("task", "signal", delivered, "delivered", "--value", '{"by": "post"}')
    node.cli("task", "wait", delivered)
    payments = dict(db.execute("SELECT order_id, state FROM payments"))
    assert payments == {3: "refunded", 4: "refunded", 5: "refunded", 6: "paid"}
    assert db.execute("SELECT * FROM parcels").fetchall() == [(6, "tea")]
