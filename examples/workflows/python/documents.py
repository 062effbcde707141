"""Documents of any size in the application's storage. The workflow passes only their keys."""

import hashlib
import re
import uuid
from pathlib import Path

from services import app
from taskd_worker import Flow

# A substitute for storage that all clients and workers can reach, such as a bucket.
STORE = Path("blobs")


def store(text: str) -> str:
    """Returns a reference that depends only on the text, so a repeated step changes no document."""
    content = text.encode()
    reference = hashlib.sha256(content).hexdigest()
    STORE.mkdir(exist_ok=True)
    partial = STORE / f"{uuid.uuid4()}.partial"
    partial.write_bytes(content)
    partial.replace(STORE / reference)
    return reference


def load(reference: str) -> str:
    if not re.fullmatch("[0-9a-f]{64}", reference):
        raise ValueError(f"invalid reference {reference!r}")
    return (STORE / reference).read_bytes().decode()


@app.task(retries=3)
def redact(reference: str) -> str:
    return store(re.sub("[0-9]", "#", load(reference)))


@app.task(retries=3)
def count_words(reference: str) -> int:
    return len(load(reference).split())


@app.workflow
def review(flow: Flow, original: str) -> tuple[str, int]:
    """Returns a reference to the redacted document, and its number of words. Only the steps load it."""
    redacted = flow.run("redact", redact.step(original))
    return redacted, flow.run("count", count_words.step(redacted))
