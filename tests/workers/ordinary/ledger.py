"""The effects of all work, and the files that let held work finish. command.sh uses the same files."""

import os
import time
from collections import Counter
from pathlib import Path

DIRECTORY = Path(os.environ["SUITE_DIRECTORY"])
# One line for each effect, `SUBJECT EVENT`. No line may occur twice.
EFFECTS = DIRECTORY / "effects"
# The name of each order that the cluster and the database have acknowledged.
ORDERS = DIRECTORY / "orders"


def append(path: Path, line: str) -> None:
    with path.open("a") as file:
        file.write(line + "\n")


def lines(path: Path) -> list[str]:
    """Returns the complete lines of a file."""
    return path.read_text().split("\n")[:-1]


def record(subject: str, event: str) -> None:
    append(EFFECTS, f"{subject} {event}")


def events(subject: str) -> list[str]:
    """Returns the events of a subject, oldest first."""
    return [line.removeprefix(f"{subject} ") for line in lines(EFFECTS) if line.startswith(f"{subject} ")]


def repeated() -> list[str]:
    """Returns the effects that have occurred more than once."""
    return [line for line, count in Counter(lines(EFFECTS)).items() if count > 1]


def is_released(subject: str, place: str = "all") -> bool:
    """Returns true if the subject's round has released all work, or the work on one node or worker."""
    round = subject.partition(".")[0]
    return any((DIRECTORY / f"release/{round}.{name}").exists() for name in {"all", place})


def hold(subject: str) -> None:
    """Runs until the subject is released."""
    record(subject, "start")
    while not is_released(subject, os.environ["SUITE_WORKER"]):
        time.sleep(0.1)
    record(subject, "end")
