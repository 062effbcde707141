"""Measures the memory of a worker's processes."""

import contextlib
from pathlib import Path


def pss_mib(directory: Path) -> list[float]:
    """Returns the proportional set size of each process whose working directory is `directory`.

    Unlike a walk from parents to children, this also finds processes that have detached from their parent.
    """
    sizes = []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(FileNotFoundError, PermissionError, ProcessLookupError):
            if (process / "cwd").samefile(directory):
                fields = (process / "smaps_rollup").read_text().split()
                sizes.append(int(fields[fields.index("Pss:") + 1]) / 1024)
    return sizes
