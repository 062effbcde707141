"""A node with storage for large values and for output, whose failures a test scripts. It leads one worker."""

from __future__ import annotations

import hashlib
import json
import os
import ssl
import threading
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from processes import until

Json = dict[str, Any]
Reply = tuple[int, Json | bytes]

STALE: Reply = (409, {"detail": "the leader does not know this value", "code": "stale_value"})
LOST: Reply = (404, {"detail": "the value is missing", "code": "lost_value"})
OUTAGE: Reply = (503, {"detail": "the storage is unavailable"})
NO_STORAGE: Reply = (400, {"detail": "large values require shared storage: set archive.url on every node"})
# Closes the connection in the middle of the body.
ABORT: Reply = (200, b"aborted")


class Node:
    def __init__(self) -> None:
        self.url = ""
        self.lease_ms = 30_000
        self.is_open = threading.Event()
        """Transfers wait while this is clear."""
        self.values: dict[str, bytes] = {}
        self.reset()

    def reset(self) -> None:
        self.is_open.set()
        self.is_leading = True
        self.upload_faults: deque[Reply] = deque()
        self.download_faults: deque[Reply] = deque()
        self.uploads: list[str] = []
        """The path of each upload request."""
        self.downloads = 0
        self.stale_count = 0
        """The number of references that are still to be rejected."""
        self.submissions: list[str] = []
        self.payloads: dict[str, str] = {}
        self.results: dict[str, str] = {}
        self.syncs: list[Json] = []
        self.starts: deque[Json] = deque()
        self.repeated: list[Json] = []
        """Later attempts of tasks, which are assigned until they end."""
        self.cancel: list[Json] = []
        self.upload_rounds: dict[str, int] = {}
        """The number of times that each task's end is still to be listed in `upload`."""
        self.ends: dict[str, Json] = {}
        self.output: dict[tuple[str, str], bytes] = defaultdict(bytes)
        """The text of each task and channel. A gap is filled with zeros."""
        self.output_requests = 0
        self.output_fault: Reply | None = None
        self.is_new_leader = False
        self.read_streams: Callable[[Json], Reply] = lambda _: (404, {"detail": "no such route"})

    def store(self, data: bytes) -> str:
        digest = hashlib.sha256(data).hexdigest()
        reference = f"taskd-value:1:{'c' * 32}:1:{os.urandom(16).hex()}:{len(data)}:{digest}::"
        self.values[reference] = data
        return reference

    def load(self, reference: str) -> Any:
        return json.loads(self.values[reference])

    def assign(self, kind: str, payload: str, *, upload_rounds: int = 0, **fields: object) -> Json:
        """Returns the attempt."""
        attempt = {"task": os.urandom(16).hex(), "number": 1}
        self.upload_rounds[str(attempt["task"])] = upload_rounds
        start = {"attempt": attempt, "kind": kind, "payload": payload, "token": "", "retries_left": 3}
        self.starts.append({**start, "isolate": False, **fields})
        return attempt

    def end_of(self, attempt: Json) -> Json:
        end: Json = until(lambda: self.ends.get(attempt["task"]), "the end")
        return end

    def until_transferring(self, attempt: Json) -> Json:
        """Returns a request that lists the attempt as transferring."""

        def listing() -> list[Json]:
            return [sync for sync in self.syncs if attempt in sync.get("transferring", ())]

        sync: Json = until(listing, "the transfer")[-1]
        return sync

    def until_synced(self) -> None:
        """Returns when the worker has received a response with the current state."""
        count = len(self.syncs)
        until(lambda: len(self.syncs) > count + 2, "three requests")

    def respond(self, path: str, body: bytes) -> Reply:
        if path == "/v1/values/read":
            self.downloads += 1
            data = self.values.get(json.loads(body)["reference"])
            return self._transfer(self.download_faults, (200, data) if data else LOST)
        if path.startswith("/v1/values"):
            self.uploads.append(path)
            return self._transfer(self.upload_faults, (201, {"reference": self.store(body)}))
        request = json.loads(body)
        if path.endswith("/sync"):
            return self._sync(request) if self.is_leading else OUTAGE
        if path.endswith("/output"):
            self.output_requests += 1
            return self.output_fault or (200, {"next": list(map(self._append, request["pieces"]))})
        if path == "/v1/streams/read":
            return self.read_streams(request)
        if path == "/v1/tasks/wait":
            assert request["references"]
            tasks = [{"id": id, "state": "succeeded", "result": self.results[id]} for id in request["ids"]]
            return 200, {"tasks": tasks}
        if path == "/v1/tasks":
            return 200, {"tasks": [self._submit(task["id"], task) for task in request["tasks"]]}
        response = self._submit(path.rpartition("/")[2], request)
        return STALE if "error" in response else (201, response)

    def _append(self, piece: Json) -> int:
        key, offset = (piece["attempt"]["task"], piece["channel"]), piece["offset"]
        data = self.output[key].ljust(offset if piece.get("oldest") else 0, b"\0")
        if offset <= len(data):
            data += piece["text"].encode()[len(data) - offset :]
        self.output[key] = data
        return len(data)

    def _transfer(self, faults: deque[Reply], success: Reply) -> Reply:
        reply = faults.popleft() if faults else success
        self.is_open.wait(60)
        return reply

    def _submit(self, id: str, task: Json) -> Json:
        self.submissions.append(id)
        if task["payload"] in self.values and self.stale_count:
            self.stale_count -= 1
            return {"error": {"kind": "conflict", "code": "stale_value", "message": "stale"}}
        if not self.payloads.keys() >= set(task.get("after", ())):
            return {"error": {"kind": "invalid", "message": "unknown dependency"}}
        self.payloads.setdefault(id, task["payload"])
        return {"id": id, "existing": False}

    def _sync(self, request: Json) -> Reply:
        self.syncs.append(request)
        response: Json = {"lease_ms": self.lease_ms, "from_leader": True, "acknowledged": [], "upload": []}
        response["registered"] = self.is_new_leader
        for end in request["ends"]:
            task = end["attempt"]["task"]
            if self.upload_rounds.get(task) and end["outcome"] == "succeeded":
                self.upload_rounds[task] -= 1
                response["upload"].append(end["attempt"])
            else:
                self.ends[task] = end
                response["acknowledged"].append(end["attempt"])
        # An assignment is repeated until the worker has it, because a request can be superseded.
        known = {attempt["task"] for attempt in [*request["holding"], *response["upload"]]} | self.ends.keys()
        while self.starts and self.starts[0]["attempt"]["task"] in known:
            self.starts.popleft()
        if request["wait_ms"] and not (self.starts or request["ends"]):
            time.sleep(0.02)
        cancel = [attempt for attempt in self.cancel if attempt in request["holding"]]
        self.repeated[:] = [
            start for start in self.repeated if start["attempt"] not in response["acknowledged"]
        ]
        starts = [*self.starts, *self.repeated] if request["slots"] else []
        return 200, {**response, "starts": starts, "cancel": cancel}


@contextmanager
def running_node(tls: ssl.SSLContext | None = None) -> Iterator[Node]:
    node = Node()

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def do_POST(self) -> None:
            reply = node.respond(self.path, self.rfile.read(int(self.headers["Content-Length"])))
            status, content = reply
            body = content if isinstance(content, bytes) else json.dumps(content).encode()
            self.close_connection = reply is ABORT
            self.send_response(status)
            self.send_header("Content-Length", str(len(body) + (reply is ABORT)))
            self.end_headers()
            self.wfile.write(body)

        do_PUT = do_POST

        def handle(self) -> None:
            # A stopped transfer closes its connection.
            with suppress(ConnectionError):
                super().handle()

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        node.url = f"{'https' if tls else 'http'}://127.0.0.1:{server.server_port}"
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield node
        finally:
            node.is_open.set()
            server.shutdown()
            thread.join()
