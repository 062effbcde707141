"""The app, and a substitute for external services such as a language model or a payment provider."""

import json

from taskd_worker import App

app = App("examples.python", edition="0.7")


def call(service: str, key: list[str | int], request: object = None) -> None:
    """Appends a request to `calls.jsonl`.

    A step can be repeated after its effect, so a real service must ignore a key that it has already seen.
    """
    with open("calls.jsonl", "ab", buffering=0) as file:
        file.write(json.dumps({"service": service, "key": key, "request": request}).encode() + b"\n")
