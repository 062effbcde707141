"""The connection file, and the names that a node's certificate can have."""

import asyncio
import json
import shutil
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
import talk
from mock_node import Node, running_node
from processes import WORKER, Worker, environment, until
from taskd_worker import App, RequestError
from taskd_worker._endpoints import Settings

SECRET = "taskd_secret"
VALID = {"urls": ["http://one:1", "http://two:2"], "token": SECRET}


class Server:
    """A node with a self-signed certificate for one name."""

    def __init__(self, stack: ExitStack, directory: Path, name: str) -> None:
        command = (
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test "
            f"-addext subjectAltName={name} -keyout key.pem -out cert.pem"
        )
        subprocess.run(command.split(), cwd=directory, check=True, capture_output=True)
        self.ca_file = directory / "cert.pem"
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(self.ca_file, directory / "key.pem")
        self.node: Node = stack.enter_context(running_node(tls))


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Server]]:
    if not shutil.which("openssl"):
        pytest.skip("needs openssl to create certificates")
    with ExitStack() as stack:
        names = ("DNS:node.taskd", "DNS:other.example", "IP:127.0.0.1")
        yield {name.partition(":")[2]: Server(stack, tmp_path_factory.mktemp("tls"), name) for name in names}


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.delenv("TASKD_URL")
    monkeypatch.setenv("TASKD_CONNECTION_FILE", str(tmp_path / "connection.json"))
    return tmp_path / "connection.json"


def test_options_and_variables_override_single_entries(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file.write_text(json.dumps({**VALID, "server_name": "node.taskd", "later": 1}), encoding="utf-8-sig")
    assert Settings(None, None, None).resolved()[:2] == ("http://one:1,http://two:2", SECRET)
    assert Settings(None, "", "ca.pem").resolved()[1:5] == ("", "ca.pem", None, "node.taskd")
    monkeypatch.setenv("TASKD_URL", "http://three:3")
    assert Settings(None, None, None).resolved()[:2] == ("http://three:3", SECRET)
    monkeypatch.setenv("TASKD_BEARER", "other")
    assert Settings("http://four:4", None, None).resolved()[:2] == ("http://four:4", "other")


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (None, "No such file"),
        (SECRET.encode(), "invalid JSON at line 1"),
        (json.dumps(VALID).encode("utf-16"), "UTF-8"),
        pytest.param(b"[" * 100_000, "JSON", id="deep"),
        pytest.param(b" " * 2**20 + b"{}", "1 MiB", id="large"),
        ([SECRET], "JSON object"),
        ({"token": SECRET}, '"urls"'),
        ({**VALID, "urls": []}, '"urls"'),
        ({**VALID, "urls": [f"https://{SECRET}@host"]}, '"urls"'),
        ({"urls": VALID["urls"]}, '"token"'),
        ({**VALID, "token": f"{SECRET}\r\nHeader: 1"}, '"token"'),
        ({**VALID, "ca": SECRET}, '"ca"'),
        ({**VALID, "ca": ""}, '"ca"'),
        ({**VALID, "server_name": ".taskd"}, '"server_name"'),
    ],
)
def test_an_error_names_the_file_and_the_cause_but_not_the_secret(
    file: Path, content: object, cause: str
) -> None:
    if content is not None:
        file.write_bytes(content if isinstance(content, bytes) else json.dumps(content).encode())
    with pytest.raises(ValueError, match=f"{file}, which TASKD_CONNECTION_FILE names: .*{cause}") as error:
        App("shop").handle("a" * 32).status()
    assert SECRET not in str(error.value)


def test_content_in_place_of_a_path_is_not_quoted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TASKD_CONNECTION_FILE", json.dumps(VALID))
    with pytest.raises(ValueError, match="not its content") as error:
        App("shop").handle("a" * 32).status()
    assert SECRET not in str(error.value)


@pytest.mark.parametrize(
    ("certificate", "host", "server_name", "trust", "is_accepted"),
    [
        ("node.taskd", "127.0.0.1", None, "file", True),
        ("node.taskd", "127.0.0.1", None, "TASKD_CA_FILE", True),
        ("node.taskd", "127.0.0.1", None, "SSL_CERT_FILE", False),
        ("node.taskd", "127.0.0.1", "node.taskd", "SSL_CERT_FILE", True),
        ("node.taskd", "127.0.0.1", "node.taskd", "none", False),
        ("node.taskd", "127.0.0.1", "other.example", "file", False),
        ("node.taskd", "localhost", None, "file", False),
        ("node.taskd", "localhost", "node.taskd", "file", True),
        ("127.0.0.1", "127.0.0.1", None, "file", True),
        ("127.0.0.1", "127.0.0.1", "node.taskd", "file", True),
        ("other.example", "127.0.0.1", None, "file", False),
        ("other.example", "127.0.0.1", "other.example", "file", True),
    ],
)
def test_the_names_for_which_a_certificate_is_accepted(
    servers: dict[str, Server],
    file: Path,
    monkeypatch: pytest.MonkeyPatch,
    certificate: str,
    host: str,
    server_name: str | None,
    trust: str,
    is_accepted: bool,
) -> None:
    server = servers[certificate]
    server.node.reset()
    # `TASKD_CA_FILE` must replace the file's CA.
    ca = {"file": server, "TASKD_CA_FILE": servers["other.example"]}.get(trust)
    fields = {"urls": [server.node.url.replace("127.0.0.1", host)], "server_name": server_name}
    file.write_text(json.dumps({**VALID, **fields, "ca": ca and ca.ca_file.read_text()}))
    if trust.isupper():
        monkeypatch.setenv(trust, str(server.ca_file))
    say = App("talk").task(talk.say._function)
    for submit in (say.submit, lambda: asyncio.run(say.asubmit()), lambda: say.submit("x" * 300_000)):
        if is_accepted:
            submit()
        else:
            with pytest.raises(RequestError, match="CERTIFICATE_VERIFY_FAILED"):
                submit()
    assert (len(server.node.submissions), len(server.node.uploads)) == ((3, 1) if is_accepted else (0, 0))


def test_a_worker_syncs_uploads_and_sends_output_with_the_file(
    servers: dict[str, Server], file: Path
) -> None:
    server = servers["node.taskd"]
    node = server.node
    file.write_text(json.dumps({**VALID, "urls": [node.url], "ca": server.ca_file.read_text()}))
    command = [*WORKER, "run", "talk:app", "--pool", "thread"]
    with Worker(file.parent, command, environment(TASKD_CONNECTION_FILE=str(file))):
        # The supervisor must not depend on the file after its start.
        file.unlink()
        attempt = node.assign("talk.repeat", json.dumps({"args": ["x", 300_000]}))
        assert node.load(node.end_of(attempt)["result"]) == "x" * 300_000
        until(lambda: node.output[attempt["task"], "stream"] == b"x", "the stream")
