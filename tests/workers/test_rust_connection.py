"""A Rust worker and a Python client that share nothing but a connection file."""

import contextlib
import json
import signal
from pathlib import Path

from harness.cluster import single_node
from harness.processes import Process, poll, run
from harness.sdks import Project


def test_one_file_connects_both_as_the_same_caller(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path, rust_worker: Path
) -> None:
    ca = tmp_path / "ca"
    run([taskd, "cert", "ca", "--dir", ca])
    run([taskd, "cert", "node", "n1", "--dir", ca, "--out", tmp_path])
    bundle = str(tmp_path / "n1.pem")
    rules = tmp_path / "access.toml"
    rules.write_text('operator = ["user:*"]\n')
    settings = {"tls.cert": bundle, "http.cert": bundle, "access.file": str(rules)}
    node = stack.enter_context(contextlib.closing(single_node(taskd, tmp_path, settings)))

    file = str(tmp_path / "rust.json")
    grants = ["--work", "rust.*", "--submit", "rust.*"]
    target = ["--url", f"https://127.0.0.1:{node.port}", "--config", str(tmp_path / "n1.toml")]
    entry = node.cli("token", "new", "rust", *grants, "--connection-file", file, *target)
    rules.write_text(rules.read_text() + entry)
    node.process.signal(signal.SIGHUP)
    poll("the token", lambda: "rust" in node.cli("token", "list", "-o", "json"))

    command: list[str | Path] = [rust_worker, "--app", "rust", "--name", "w", "--concurrency", "1"]
    worker = Process(command, tmp_path / "worker.log", env={"TASKD_CONNECTION_FILE": file})
    stack.callback(worker.close)
    [session] = worker.until("the session", lambda: node.get("/v1/workers")["workers"])
    seen = json.loads(Project(stack, tmp_path).script("watching_rust.py", "", TASKD_CONNECTION_FILE=file))

    assert (seen["text"], seen["state"]) == ("grüß 😀", "succeeded")
    assert session["principal"] == node.get(f"/v1/tasks/{seen['task']}")["spec"]["owner"] == "token:rust"
    assert "narrating 2 words" in node.cli("task", "logs", seen["task"], "--follow")
