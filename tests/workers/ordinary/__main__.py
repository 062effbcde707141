"""Begins or finishes one piece of each kind of work, and prints the kinds and the harm as a JSON object."""

import argparse
import json
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from . import ledger
from .kinds import KINDS, Kind


def each(kinds: list[Kind], action: Callable[[Kind], Any]) -> tuple[dict[str, Any], list[str]]:
    """Calls `action` for all kinds at the same time. Returns the results by kind, and the errors."""
    results, errors = {}, []

    def call(kind: Kind) -> None:
        begun = time.monotonic()
        try:
            results[kind.name] = action(kind)
        except Exception as error:  # noqa: BLE001 - the suite reports it
            errors.append(f"{kind.name}: {type(error).__name__}: {error}")
        ledger.append(ledger.DIRECTORY / "waits", f"{kind.name} {time.monotonic() - begun:.1f} s")

    with ThreadPoolExecutor(len(KINDS)) as pool:
        list(pool.map(call, kinds))
    return results, sorted(errors)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m ordinary", description=__doc__)
    parser.add_argument("action", choices=["begin", "finish"])
    parser.add_argument("round", help="the prefix of the subjects in the ledger")
    parser.add_argument("--level", type=int, default=0, help="the feature level of the cluster")
    options = parser.parse_args()
    file = ledger.DIRECTORY / "round.json"

    def subject(kind: Kind) -> str:
        return f"{options.round}.{kind.name}"

    if options.action == "begin":
        kinds = [kind for kind in KINDS if kind.level <= options.level]
        states, harm = each(kinds, lambda kind: kind.begin(subject(kind)))
        file.write_text(json.dumps(states))
    else:
        states = json.loads(file.read_text())
        kinds = [kind for kind in KINDS if kind.name in states]
        _, harm = each(kinds, lambda kind: kind.finish(subject(kind), states[kind.name]))
    print(json.dumps({"kinds": len(kinds), "harm": harm, "repeated": ledger.repeated()}))


if __name__ == "__main__":
    main()
