"""Sites for `apps/values.py` and its counterpart, and the texts that they produce."""

import contextlib
import hashlib
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from .cluster import Cluster, Node, Settings
from .marks import read_marks
from .sdks import PROCESS_POOL, SDKS, Client, Project, sdk_of
from .workflows import APP, Site

REFERENCE_MARKER = "taskd-value:1:"
# The size of a text that is a large value, and of one that is just below the limit, in KB.
LARGE_KB = 300
SMALL_KB = 250
# With these, the runtimes cover replays without an edition, and parked functions in both SDKs.
EDITIONS = {"python": "", "typescript": "0.7", PROCESS_POOL: "0.7"}


def render(seed: str, kb: int) -> str:
    """Returns a text with escaped and multibyte characters, in which any two lines differ."""
    return "".join(f'{seed} {number} ä😀"\n'.ljust(1000, "x") for number in range(kb))


def digest(text: str) -> str:
    """Returns the SHA-256 digest. Tests compare digests, because pytest would show the whole texts."""
    return hashlib.sha256(text.encode()).hexdigest()


def seen(site: Site, tag: str) -> list[tuple[str, Any]]:
    """Returns the name and the recorded argument of each call with the tag."""
    return [(mark.name, mark.seen) for mark in read_marks(site.project.directory)[tag]]


def payload_reference(node: Node, task: str) -> str:
    payload: str = node.get(f"/v1/tasks/{task}")["spec"]["payload"]
    assert payload.startswith(REFERENCE_MARKER), payload[:100]
    return payload


def files_of(storage: Path, reference: str) -> list[Path]:
    """Returns the parts of a value in a directory."""
    random = reference.removeprefix(REFERENCE_MARKER).split(":")[2]
    files = sorted(path for path in storage.rglob("*") if random in str(path) and path.is_file())
    assert files, f"{storage} has no file of the value"
    return files


def open_sites(
    stack: contextlib.ExitStack, taskd: Path, directory: Path, runtimes: Sequence[str], settings: Settings
) -> dict[str, Site]:
    """Starts a cluster, and returns a site without workers for each runtime."""
    settings = {"coordination.session_timeout": "20s", "election.hold_down": "1s", **settings}
    cluster, project = Cluster(stack, taskd, directory, APP, settings), Project(stack, directory)
    # Beginning with the followers, the SDKs make requests that are forwarded.
    cluster.nodes = [*cluster.followers(), cluster.leader()]
    url = ",".join(node.url for node in cluster.nodes)
    clients = {sdk: project.client(sdk, url, cluster.submit_token) for sdk in SDKS}
    return {
        runtime: Site(
            runtime, cluster, project, Client(clients[sdk_of(runtime)], f"{APP}.{runtime}", "values")
        )
        for runtime in runtimes
    }


def start_workers(sites: dict[str, Site]) -> dict[str, Site]:
    for runtime, site in sites.items():
        site.worker(edition=EDITIONS[runtime])
    return sites
