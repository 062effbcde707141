"""Appends the events of all processes to one file in the working directory."""

import json


def record(source, id, fields, names=None):
    """`id` usually identifies a task. `names` maps random IDs to names that are the same in every run."""
    line = json.dumps({"source": source, "id": id, "fields": fields, "names": names or {}}, default=repr)
    with open("journal", "ab", buffering=0) as file:
        file.write(f"{line}\n".encode())
