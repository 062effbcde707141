"""Many light workers in one process: `python -m harness.sessions KIND COUNT PORT...`, with `TASKD_BEARER`.

They speak the raw protocol and return each task's payload as its result. The first error ends the process.
"""

import asyncio
import itertools
import json
import os
import resource
import secrets
import sys
from typing import Any

from .proxy import read_response

WAIT_MS = 2000


async def session(kind: str, index: int, count: int, port: int) -> None:
    # Real workers do not start in lockstep either.
    await asyncio.sleep(WAIT_MS / 1000 * index / count)
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    head = (
        f"POST /v1/workers/{secrets.token_hex(16)}/sync HTTP/1.1\r\nHost: 127.0.0.1\r\n"
        f"Authorization: Bearer {os.environ['TASKD_BEARER']}\r\nContent-Type: application/json\r\n"
    )
    ends: list[dict[str, Any]] = []
    for seq in itertools.count(1):
        state = {"seq": seq, "name": f"light-{index}", "kinds": [kind], "slots": 1, "ends": ends}
        request = json.dumps(state | {"wait_ms": WAIT_MS})
        writer.write(f"{head}Content-Length: {len(request)}\r\n\r\n{request}".encode())
        status, body = await asyncio.wait_for(read_response(reader), 10)
        if not status.startswith(b"HTTP/1.1 200"):
            raise RuntimeError(f"session {index} received {status!r} {body!r}")
        response = json.loads(body)
        ends = [end for end in ends if end["attempt"] not in response["acknowledged"]]
        for start in response["starts"]:
            ends.append({"attempt": start["attempt"], "outcome": "succeeded", "result": start["payload"]})


async def main(kind: str, count: int, ports: list[int]) -> None:
    await asyncio.gather(*(session(kind, index, count, ports[index % len(ports)]) for index in range(count)))


if __name__ == "__main__":
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    asyncio.run(main(sys.argv[1], int(sys.argv[2]), [int(port) for port in sys.argv[3:]]))
