"""Imports the crontabs of Debian packages, and checks the share of jobs that become valid schedules.

Usage: packages.py TASKD CACHE_DIRECTORY
"""

import io
import re
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

# Packages that install jobs in /etc/crontab or /etc/cron.d. Never remove one because it fails to import.
PACKAGES = """
    amavisd-new anacron atop awstats backupninja buildd cacti certbot clamav-unofficial-sigs cricket
    cron-apt cron-daemon-common dirvish dma e2fsprogs fetch-crl ganeti ikiwiki-hosting-web inn2
    liblemonldap-ng-handler-perl liblemonldap-ng-portal-perl logcheck mailman3 mailman3-web mdadm mlmmj
    munin munin-node ntpsec ntpsec-ntpviz oar-server php-common roundcube-core sa-exim shutdown-at-night
    sysstat tiger
"""
CRONTABS_MIN = 30
SHARE_MIN = 0.95
# Counts jobs independently of the importer.
JOB = re.compile(rb"^[ \t]*[0-9*@]", re.MULTILINE)


def run(*command, check=True, **options):
    done = subprocess.run(command, check=False, capture_output=True, timeout=600, **options)
    if check and done.returncode != 0:
        sys.exit(f"{command[0]} {command[1]} failed: {done.stderr.decode()}")
    return done


def download(cache):
    """Extracts the crontabs of the packages that are not in the cache. Nothing is installed."""
    for package in PACKAGES.split():
        if (cache / package).exists():
            continue
        with tempfile.TemporaryDirectory(dir=cache) as scratch:
            run("apt-get", "-qq", "download", package, cwd=scratch)
            content = run("dpkg-deb", "--fsys-tarfile", next(Path(scratch).glob("*.deb"))).stdout
            root = Path(scratch, "root")
            (root / "etc/cron.d").mkdir(parents=True)
            with tarfile.open(fileobj=io.BytesIO(content)) as archive:
                for member in archive:
                    if member.isfile() and re.fullmatch(r"\./etc/(crontab|cron\.d/[^./][^/]*)", member.name):
                        (root / member.name).write_bytes(archive.extractfile(member).read())
            root.rename(cache / package)


def main(taskd, cache):
    cache.mkdir(parents=True, exist_ok=True)
    download(cache)
    files = [file for package in PACKAGES.split() for file in sorted((cache / package).rglob("*"))]
    jobs = {file.relative_to(cache): len(JOB.findall(file.read_bytes())) for file in files if file.is_file()}
    crontabs, total = sum(count > 0 for count in jobs.values()), sum(jobs.values())
    if crontabs < CRONTABS_MIN:
        sys.exit(f"only {crontabs} crontabs contain jobs; add packages to the list")
    for nodes in ["this-node", "every-node", "any-node"]:
        done = run(taskd, "import", "crontab", "--on", nodes, *jobs, check=False, cwd=cache)
        messages = done.stderr.decode().splitlines()
        rejected = [line for line in messages if ": not imported: " in line]
        if done.returncode != (1 if rejected else 0):
            sys.exit(f"unexpected exit code {done.returncode}: {done.stderr.decode()}")
        output = cache / f"{nodes}.toml"
        output.write_bytes(done.stdout)
        run(taskd, "config", "check", output)
        imported = len(re.findall(rb"^\[schedule\.", done.stdout, re.MULTILINE))
        warnings = sum(": warning: " in line for line in messages)
        print(
            f"--on {nodes}: {imported} of {total} jobs in {crontabs} crontabs imported "
            f"({imported / total:.1%}), {warnings} warnings; config check accepts {output.name}"
        )
        for line in rejected:
            print(f"  {line}")
        if imported + len(rejected) < total:
            sys.exit("some jobs were neither imported nor reported")
        # `@reboot` has no equivalent on any node, so the target applies to the other placements.
        if nodes != "any-node" and imported < SHARE_MIN * total:
            sys.exit(f"fewer than {SHARE_MIN:.0%} of the jobs were imported")


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
