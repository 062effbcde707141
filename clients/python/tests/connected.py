"""An app whose clients connect on import. The test's server responds with the client's port."""

import os

import httpx
import redis
import requests
from hazards import note, wait_for
from taskd_worker import App

app = App("connected")
PORT = int(os.environ["SERVER_PORT"])
URL = f"http://127.0.0.1:{PORT}"
session, client = requests.Session(), httpx.Client(trust_env=False, timeout=60)
session.trust_env = False
caches = [
    redis.Redis("127.0.0.1", PORT, protocol=2, socket_timeout=60, single_connection_client=is_single)
    for is_single in (False, True)
]
# A response refers to its connection pool.
retained = session.get(URL)


def ports() -> list[int]:
    return [session.get(URL).json(), client.get(URL).json(), *(cache.dbsize() for cache in caches)]


IMPORTED = ports()


@app.task
def connect(name: str, other: str) -> list[int]:
    note(name, "")
    wait_for(other)
    assert ports() == ports(), "the connections are not reused"
    return IMPORTED + ports()
