"""The demonstrations and the status page of `examples/workflows`, in small sizes."""

import contextlib
import http.client
import re
from pathlib import Path

import pytest
from harness.cluster import Node
from harness.examples import read_calls
from harness.processes import DEADLINE_S, free_port, is_listening
from harness.sdks import SDKS, Project


def fetch(port: int, path: str) -> tuple[int, str]:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, DEADLINE_S)) as connection:
        connection.request("GET", path)
        with connection.getresponse() as response:
            return response.status, response.read().decode()


@pytest.mark.parametrize("sdk", SDKS)
def test_demonstrations_finish_and_the_page_shows_text_without_a_worker(
    sdk: str, workflow_node: Node, stack: contextlib.ExitStack, tmp_path: Path
) -> None:
    project, url, port = Project(stack, tmp_path), workflow_node.url, free_port()
    worker = project.worker(sdk, "examples", url, "--concurrency", "2", module="worker")
    page = project.program(sdk, "page", url, str(port))
    sizes = {"chat": 2, "cart": 2, "subscription": 2, "batch": 2, "window": 28, "documents": 300}
    demos = [project.program(sdk, "demo", url, name, str(size)) for name, size in sizes.items()]
    chat, cart, subscription, batch, window, documents = (demo.finish() for demo in demos)
    assert chat.endswith("answered 2 questions\n")
    assert (cart, batch) == ("checked out 8 items\n", "converted 2 items\n")
    assert re.fullmatch(r"canceled after \d+ periods\n", subscription)
    assert (window, documents) == ("fetched 28 pages\n", "redacted 307200 bytes with 38400 words\n")
    assert sorted(read_calls(project.directory, "fetch", "wiki")) == [(page,) for page in range(28)]
    worker.process.close()

    page.until("the page listens", lambda: is_listening(port))
    status, html = fetch(port, chat.splitlines()[0].removeprefix("status page: http://127.0.0.1:8000"))
    assert status == 200 and "<h1>2 turns, closed</h1>" in html
    assert "<dt>Question 1: is 1 &lt; 2?" in html
    assert [fetch(port, path)[0] for path in ("/", "/" + "f" * 32)] == [404, 404]
