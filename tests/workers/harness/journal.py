"""Reads files to which several processes append one record per line.

SIGKILL can interrupt a write at a page boundary, and the next record then continues the partial line. Each
record therefore starts with a tab, and only the text after the last tab of a line counts. A partial record
is equivalent to a kill just before the write.
"""

from pathlib import Path


def complete_records(text: str) -> list[str]:
    """Returns the records without those that were interrupted or are still being written."""
    return [line.rpartition("\t")[2] for line in text.split("\n")[:-1]]


def read_growing(path: Path) -> str:
    """Returns the text of a file that need not exist yet. A partial write can end within a character."""
    return path.read_text(errors="replace") if path.exists() else ""


def read_journal(path: Path) -> list[str]:
    """Returns the complete records of a file, which need not exist yet."""
    return complete_records(read_growing(path))
