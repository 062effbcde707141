"""Builds the Containerfile's last stage around an existing binary, without an engine or a registry.

mmdebstrap creates the Debian base from packages. The result is an OCI image layout in a tar file. It also
contains `manifest.json`, which `docker load` requires unless it uses the containerd image store.
"""

import argparse
import gzip
import hashlib
import io
import json
import os
import platform
import shlex
import subprocess
import sys
import tarfile
import tempfile
import time
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
MEDIA_TYPE = "application/vnd.oci.image"
CHUNK_BYTES = 1 << 20

# The Debian release to use on other distributions. Its C library must not be older than the binary's.
FALLBACK_SUITE = "trixie"

DPKG_OPTIONS = [
    *(f"path-exclude=/usr/share/{name}/*" for name in ("doc", "info", "locale", "man/man?", "man/*/man?")),
    "path-include=/usr/share/doc/*/copyright",
]


def last_stage() -> list[tuple[str, str]]:
    """Returns the keyword and the arguments of each instruction after the last FROM."""
    instructions: list[tuple[str, str]] = []
    for line in (HERE / "Containerfile").read_text().replace("\\\n", "").splitlines():
        keyword, _, arguments = line.partition(" ")
        if keyword == "FROM":
            instructions.clear()
        elif keyword and not keyword.startswith("#"):
            instructions.append((keyword, arguments))
    return instructions


def copy_hook(source: Path, destination: str, work: Path) -> str:
    """Returns an mmdebstrap hook that copies a file, or the contents of a directory, as root."""

    def normalized(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
        entry.uid, entry.gid, entry.uname, entry.gname = 0, 0, "root", "root"
        entry.mode = 0o755 if entry.mode & 0o100 else 0o644
        return None if entry.name.endswith("/__pycache__") else entry

    with (
        tempfile.NamedTemporaryFile(dir=work, suffix=".tar", delete=False) as file,
        tarfile.open(fileobj=file, mode="w", dereference=True) as archive,
    ):
        archive.add(source, destination.lstrip("/"), filter=normalized)
    return f"tar-in {shlex.quote(file.name)} /"


def health_check(arguments: str) -> dict[str, Any]:
    options, _, command = arguments.partition("CMD ")
    check: dict[str, Any] = {"Test": ["CMD", *json.loads(command)]}
    for option in options.split():
        name, _, seconds = option.partition("=")
        check[name.title().replace("-", "")] = int(seconds.removesuffix("s")) * 10**9
    return check


def translate(binary: Path, work: Path) -> tuple[list[str], dict[str, Any]]:
    """Returns the mmdebstrap hooks and the image configuration that the Containerfile describes."""
    hooks: list[str] = []
    config: dict[str, Any] = {"Env": []}
    for keyword, arguments in last_stage():
        match keyword, arguments.split():
            case "RUN", _:
                hooks.append(f'chroot "$1" env -u TMPDIR sh -c {shlex.quote(arguments)}')
            case "COPY", ["--from=build", _, destination]:
                hooks.append(copy_hook(binary, destination, work))
            case "COPY", [source, destination]:
                hooks.append(copy_hook(ROOT / source, destination, work))
            case "ENV", _:
                config["Env"] += shlex.split(arguments)
            case "USER", [user]:
                config["User"] = user
            case "VOLUME", _:
                config["Volumes"] = {path: {} for path in json.loads(arguments)}
            case "EXPOSE", ports:
                config["ExposedPorts"] = {f"{port}/tcp": {} for port in ports}
            case "HEALTHCHECK", _:
                config["Healthcheck"] = health_check(arguments)
            case "ENTRYPOINT" | "CMD", _:
                config[keyword.title()] = json.loads(arguments)
            case _:
                raise ValueError(f"unsupported instruction in the Containerfile: {keyword} {arguments}")
    return hooks, config


def bootstrap(hooks: list[str], output: Path) -> None:
    """Writes the root file system as a tar file."""
    system = platform.freedesktop_os_release()
    suite = system.get("VERSION_CODENAME") if system["ID"] == "debian" else None
    command = ["mmdebstrap", "--variant=minbase", "--skip=output/dev"]
    command += [f"--dpkgopt={option}" for option in DPKG_OPTIONS]
    # mmdebstrap copies these files from the build machine. The container engine provides its own.
    hooks = [*hooks, 'rm -f "$1/etc/hostname" "$1/etc/resolv.conf"']
    command += [f"--customize-hook={hook}" for hook in hooks]
    result = subprocess.run(
        [*command, suite or FALLBACK_SUITE, output],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        errors="replace",
        umask=0o022,
        check=False,
    )
    if result.returncode:
        raise ValueError("\n".join(["mmdebstrap failed:", *result.stdout.splitlines()[-20:]]))


def compress(source: Path, level: int) -> tuple[bytes, str]:
    """Returns the compressed layer and the digest of its uncompressed contents."""
    digest, layer = hashlib.sha256(), io.BytesIO()
    with source.open("rb") as reader, gzip.GzipFile("", "wb", level, layer, mtime=0) as writer:
        while chunk := reader.read(CHUNK_BYTES):
            digest.update(chunk)
            writer.write(chunk)
    return layer.getvalue(), f"sha256:{digest.hexdigest()}"


def layout(layer: bytes, image: dict[str, Any], name: str) -> dict[str, bytes]:
    """Returns the files of the archive by path."""
    files: dict[str, bytes] = {}

    def blob(kind: str, data: bytes) -> dict[str, Any]:
        digest = hashlib.sha256(data).hexdigest()
        files[f"blobs/sha256/{digest}"] = data
        return {"mediaType": f"{MEDIA_TYPE}.{kind}", "digest": f"sha256:{digest}", "size": len(data)}

    def encode(value: object) -> bytes:
        return json.dumps(value).encode()

    contents = {"config": blob("config.v1+json", encode(image)), "layers": [blob("layer.v1.tar+gzip", layer)]}
    config_path, layer_path = files
    header = {"schemaVersion": 2, "mediaType": f"{MEDIA_TYPE}.manifest.v1+json"}
    manifest = blob("manifest.v1+json", encode(header | contents))
    manifest["annotations"] = {"io.containerd.image.name": name, "org.opencontainers.image.ref.name": name}
    index = {"schemaVersion": 2, "mediaType": f"{MEDIA_TYPE}.index.v1+json", "manifests": [manifest]}
    return files | {
        "oci-layout": encode({"imageLayoutVersion": "1.0.0"}),
        "index.json": encode(index),
        "manifest.json": encode([{"Config": config_path, "RepoTags": [name], "Layers": [layer_path]}]),
    }


def build(args: argparse.Namespace) -> None:
    if platform.machine() not in ARCHITECTURES:
        raise ValueError(f"unsupported architecture {platform.machine()}")
    with tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        hooks, config = translate(args.binary, work)
        hooks += [copy_hook(path, f"/usr/share/doc/taskd/{path.name}", work) for path in args.doc]
        bootstrap(hooks, work / "root.tar")
        layer, diff_id = compress(work / "root.tar", 1 if args.fast else 6)
    now = int(os.environ.get("SOURCE_DATE_EPOCH", time.time()))
    created = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(now))
    image = {
        "created": created,
        "architecture": ARCHITECTURES[platform.machine()],
        "os": "linux",
        "config": config,
        "rootfs": {"type": "layers", "diff_ids": [diff_id]},
        "history": [{"created": created, "created_by": "cargo xtask package"}],
    }
    with tarfile.open(args.output, "w") as archive:
        # With the prefix `localhost/`, no engine resolves the name to a public registry.
        for path, data in layout(layer, image, f"localhost/taskd:{args.version}").items():
            entry = tarfile.TarInfo(path)
            entry.size, entry.mtime = len(data), now
            archive.addfile(entry, io.BytesIO(data))


def main() -> None:
    parser = argparse.ArgumentParser(description="Package a taskd binary as an OCI image archive.")
    parser.add_argument("binary", type=Path)
    parser.add_argument("version", help="tag of the image")
    parser.add_argument("output", type=Path)
    parser.add_argument("--doc", type=Path, action="append", default=[], help="add a documentation file")
    parser.add_argument("--fast", action="store_true", help="compress less")
    try:
        build(parser.parse_args())
    except (OSError, ValueError) as error:
        sys.exit(f"cannot build the image: {error}")


if __name__ == "__main__":
    main()
