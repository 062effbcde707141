"""Packages a taskd binary as the wheel `taskd-node`, which `taskd-worker dev` uses.

Usage: python build_node_wheel.py [--fast] [--license FILE] BINARY OUTPUT_DIRECTORY

The platform tag is derived from the binary. A release binary gets `manylinux_2_17`.
"""

import argparse
import base64
import hashlib
import re
import stat
import struct
import sys
import zipfile
from collections.abc import Iterator, Sequence
from pathlib import Path

HERE = Path(__file__).resolve().parent
LICENSES = ("LICENSE-APACHE", "LICENSE-MIT")
ARCHITECTURES = {62: "x86_64", 183: "aarch64"}

# The libraries that the manylinux policy allows and that a Rust program needs.
ALLOWED_LIBRARIES = re.compile(r"(libc|libm|libdl|librt|libpthread|libutil|libgcc_s|ld-linux[\w-]*)\.so\.\d+")

# The oldest glibc that Rust supports.
GLIBC_MINOR_MIN = 17

SHT_DYNAMIC = 6
SHT_GNU_VERNEED = 0x6FFFFFFE
DT_NEEDED = 1


def requirements(elf: bytes) -> Iterator[tuple[str, str]]:
    """Yields ("library", NAME) and ("version", NAME) for everything that the dynamic linker must find."""
    (table,) = struct.unpack_from("<Q", elf, 0x28)
    entry_size, count = struct.unpack_from("<HH", elf, 0x3A)
    if not count:
        raise ValueError("it has no section headers")
    # The type, offset, size, linked section and number of entries of each section.
    sections = [struct.unpack_from("<4xI16xQQII", elf, table + index * entry_size) for index in range(count)]

    def text(section: int, index: int) -> str:
        start = sections[section][1] + index
        return elf[start : elf.index(0, start)].decode()

    for kind, offset, size, strings, entries in sections:
        if kind == SHT_DYNAMIC:
            for tag, value in struct.iter_unpack("<qQ", elf[offset : offset + size]):
                if tag == DT_NEEDED:
                    yield "library", text(strings, value)
        elif kind == SHT_GNU_VERNEED:
            for _ in range(entries):
                versions, first, following = struct.unpack_from("<2xH4xII", elf, offset)
                position = offset + first
                for _ in range(versions):
                    name, step = struct.unpack_from("<8xII", elf, position)
                    yield "version", text(strings, name)
                    position += step
                offset += following


def platform_tag(elf: bytes) -> str:
    architecture = ARCHITECTURES.get(int.from_bytes(elf[18:20], "little"))
    if not elf.startswith(b"\x7fELF\x02\x01") or architecture is None:
        raise ValueError("it is not a Linux executable for x86_64 or aarch64")
    minor = GLIBC_MINOR_MIN
    for kind, name in requirements(elf):
        if kind == "library" and not ALLOWED_LIBRARIES.fullmatch(name):
            raise ValueError(f"it needs {name}, which a manylinux wheel cannot rely on")
        if version := re.match(r"GLIBC_2\.(\d+)", name):
            minor = max(minor, int(version[1]))
        elif name == "GLIBC_ABI_DT_RELR":
            minor = max(minor, 36)
    return f"manylinux_2_{minor}_{architecture}"


def build(binary: Path, directory: Path, fast: bool, extra_licenses: Sequence[Path] = ()) -> Path:
    licenses = [*(HERE / license for license in LICENSES), *extra_licenses]
    elf = binary.read_bytes()
    tag = f"py3-none-{platform_tag(elf)}"
    version = re.findall(r'^version = "(.+)"$', (HERE / "pyproject.toml").read_text(), re.MULTILINE)[0]
    name = f"taskd_node-{version}"
    metadata = [
        "Metadata-Version: 2.4",
        "Name: taskd-node",
        f"Version: {version}",
        "Summary: The taskd daemon and command-line tool",
        "License-Expression: MIT OR Apache-2.0",
        *(f"License-File: {license.name}" for license in licenses),
        "Classifier: Operating System :: POSIX :: Linux",
        "Description-Content-Type: text/markdown",
        "",
        "This package contains the `taskd` binary. `taskd-worker dev` uses it to run a private node.",
    ]
    wheel = ["Wheel-Version: 1.0", "Generator: build_node_wheel", "Root-Is-Purelib: false", f"Tag: {tag}"]
    files = {
        f"{name}.data/scripts/taskd": elf,
        **{f"{name}.dist-info/licenses/{license.name}": license.read_bytes() for license in licenses},
        f"{name}.dist-info/METADATA": lines(metadata),
        f"{name}.dist-info/WHEEL": lines(wheel),
    }
    record = [f"{path},sha256={digest(data)},{len(data)}" for path, data in files.items()]
    files[f"{name}.dist-info/RECORD"] = lines([*record, f"{name}.dist-info/RECORD,,"])
    directory.mkdir(parents=True, exist_ok=True)
    output = directory / f"{name}-{tag}.whl"
    with zipfile.ZipFile(output, "w") as archive:
        for path, data in files.items():
            # The default timestamp is constant, which makes the wheel reproducible.
            entry = zipfile.ZipInfo(path)
            entry.external_attr = (stat.S_IFREG | (0o755 if data is elf else 0o644)) << 16
            archive.writestr(entry, data, zipfile.ZIP_STORED if fast else zipfile.ZIP_DEFLATED)
    return output


def lines(items: list[str]) -> bytes:
    return "".join(f"{item}\n" for item in items).encode()


def digest(data: bytes) -> str:
    return base64.urlsafe_b64encode(hashlib.sha256(data).digest()).decode().rstrip("=")


def main() -> None:
    parser = argparse.ArgumentParser(description="Package a taskd binary as the wheel taskd-node.")
    parser.add_argument("binary", type=Path)
    parser.add_argument("directory", type=Path, help="output directory")
    parser.add_argument("--fast", action="store_true", help="do not compress the binary")
    parser.add_argument("--license", type=Path, action="append", default=[], help="include this license file")
    args = parser.parse_args()
    try:
        print(build(args.binary, args.directory, args.fast, args.license))
    except (OSError, ValueError, struct.error) as error:
        sys.exit(f"cannot package {args.binary}: {error}")


if __name__ == "__main__":
    main()
