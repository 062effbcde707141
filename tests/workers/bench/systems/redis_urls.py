"""The peers keep results in a separate Redis database, so that its size is the number of results."""

import redis

from . import PORT

BROKER = f"redis://127.0.0.1:{PORT}/0"
RESULTS = f"redis://127.0.0.1:{PORT}/1"

_results = redis.Redis.from_url(RESULTS)


def stored() -> int:
    return _results.dbsize()
