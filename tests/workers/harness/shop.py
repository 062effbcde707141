"""A stand-in service for the example jobs. Its programs are in `shop.sh`."""

import json
import re
import shutil
import uuid
from collections.abc import Mapping
from pathlib import Path
from typing import Any

Job = dict[str, Any]

SCRIPT = Path(__file__).with_suffix(".sh")
STAND_INS = ["step", "systemctl", "shop", "pg_dump", "balancer", "curl", "deploy", "upload"]
# The only real programs on the path of a step. It cannot find others, such as `reboot` or `apt-get`.
TOOLS = ["sh", "cat", "gzip", "head", "ln", "mktemp", "mv", "readlink", "rm", "sync", "tail", "tar"]
PARAMS = {"version": "2.0.0", "hosts": ["n1"], "data": "/var/lib/shop", "target": "/srv/backup"}
ABSOLUTE_PATH = re.compile(r"""(?<=[\s"'=<>(;|&])/(?=\w)""")


def inline_toml(value: object) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(f"{key} = {inline_toml(item)}" for key, item in value.items()) + "}"
    return json.dumps(value)


class Shop:
    """A running service, whose `root` replaces the root directory in the paths of a job."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.home = root / "srv/shop"
        self._db = root / "var/lib/shop/db"
        for directory in ("bin", "var/lib/shop", "srv/backup", "srv/shop/releases/2.0.0"):
            (root / directory).mkdir(parents=True)
        for name in STAND_INS:
            (root / "bin" / name).symlink_to(SCRIPT)
        for name in TOOLS:
            (root / "bin" / name).symlink_to(shutil.which(name) or name)
        (self.home / "releases/2.0.0/manage").symlink_to(SCRIPT)
        (root / "up").touch()
        self.install("1.0.0")
        self.write()

    def adapt(self, job: Job) -> str:
        """Returns a job that is named after `root` and confined to it, for one node and one user."""
        params = {name: {**param, "default": PARAMS[name]} for name, param in job.get("params", {}).items()}
        job = json.loads(ABSOLUTE_PATH.sub(f"{self.root}/", json.dumps({**job, "params": params})))
        defaults = job.setdefault("defaults", {})
        defaults.setdefault("cwd", str(self.home))
        defaults.pop("label", None)
        for step in job["step"].values():
            step.pop("label", None)
            step.pop("self_approval", None)
            if "sleep" in step:
                step["sleep"] = "1ms"
            if "retries" in step:
                step["retry_backoff"] = "1ms"
            if "command" in step:
                step["command"].insert(0, str(self.root / "bin/step"))
                step.setdefault("env", {}).update(PATH=str(self.root / "bin"), SHOP=str(self.root))
        return f"job.{self.root.name} = {inline_toml(job)}\n"

    def inject(self, faults: Mapping[str, str]) -> None:
        """Replaces the faults. A step fails `before` its command, `halfway` through it, or `after` it."""
        for file in self.root.glob("fault-*"):
            file.unlink()
        for step, fault in faults.items():
            (self.root / f"fault-{step}").write_text(f"{fault}\n")
        (self.root / "steps").write_text("")

    def steps(self) -> list[str]:
        """Returns the commands that have run since `inject`, as `STEP` or `STEP:FAULT`."""
        return (self.root / "steps").read_text().split()

    def install(self, version: str) -> None:
        (self.home / "releases" / version).mkdir()
        (self.home / "current").unlink(missing_ok=True)
        (self.home / "current").symlink_to(f"releases/{version}")

    def release(self) -> str:
        return (self.home / "current").resolve().name

    def dumps(self) -> dict[str, str]:
        files = (file for file in self.home.iterdir() if file.is_file() and not file.is_symlink())
        return {file.name: file.read_text() for file in files}

    def is_up(self) -> bool:
        return (self.root / "up").exists()

    def is_in_service(self) -> bool:
        return self.is_up() and not (self.root / "disabled").exists()

    def write(self) -> None:
        line = f"{uuid.uuid4()}\n"
        for path in (self._db, self.root / "acknowledged"):
            with path.open("a") as file:
                file.write(line)

    def check_data(self) -> None:
        stored = set(self._db.read_text().split())
        lost = set((self.root / "acknowledged").read_text().split()) - stored
        assert not lost, f"{len(lost)} acknowledged writes are lost after {self.steps()}"
        assert "inconsistent" not in stored, f"the database is inconsistent after {self.steps()}"
