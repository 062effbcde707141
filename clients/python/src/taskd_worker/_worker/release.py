"""Follows a deployment that replaces the working directory, or switches a symbolic link such as `current`."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from pathlib import Path

from .logs import log


class Release:
    """Remembers the links through which the worker was started.

    The kernel keeps only the real working directory, and systemd does not set `PWD`. The links are therefore
    also taken from the paths of the command and from `PYTHONPATH`.
    """

    def __init__(self) -> None:
        search_path = os.environ.get("PYTHONPATH", "").split(os.pathsep)
        self._links: dict[Path, Path] = {}
        for name in filter(None, [os.environ.get("PWD"), sys.argv[0], sys.executable, *search_path]):
            path = Path(os.path.abspath(name))
            for link in (path, *path.parents):
                if os.path.islink(link) and os.path.isdir(link):
                    self._links.setdefault(link.resolve(), link)
        self._directory = Path.cwd()
        # The interpreter itself is a link, which leads out of its virtual environment.
        executable = Path(sys.executable)
        self._executable = executable.parent.resolve() / executable.name
        # Until a reload, replacement processes must not mix this release with the packages of the next one.
        self.enter()

    def enter(self) -> str | None:
        """Makes new processes use the directory and the interpreter to which the original paths lead now.

        If either is missing or inaccessible, this changes nothing, and returns the problem.
        """
        try:
            executable = self._follow(self._executable)
            (executable or self._executable).stat()
            _change_directory(self._follow(self._directory) or self._directory)
        except OSError as error:
            problem = f"cannot enter the new release: {error}"
            log.error("%s", problem)
            return problem
        if executable:
            sys.executable = str(executable)
        return None

    def _follow(self, path: Path) -> Path | None:
        """Returns the path that now corresponds to an original one, unless no link has led to it."""
        for target in (path, *path.parents):
            if link := self._links.get(target):
                return Path(os.path.realpath(link)) / path.relative_to(target)
        return None


def _change_directory(path: Path) -> None:
    try:
        os.chdir(path)
    except PermissionError:
        # The worker may have inherited a directory that its user cannot enter.
        with suppress(FileNotFoundError):
            if Path.cwd() == path:
                return
        raise
