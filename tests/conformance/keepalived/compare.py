"""Applies the same check failures to keepalived and to taskd with the imported configuration.

Usage: compare.py TASKD [CORPUS]. `cargo xtask conformance keepalived` starts it in new namespaces.
"""

import os
import re
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from lab import DEADLINE_S, Lab, run

HERE = Path(__file__).parent
# keepalived reacts within two check intervals and four advertisements, or 8 s for these files.
QUIET_S = 9


@dataclass
class Step:
    failures: str
    # The expected holder, or "" for none. Without an expectation, the two programs must only agree.
    holder: str | None = None
    # The time for which the previous holder must keep the address.
    delay_s: int = 0


@dataclass
class Scenario:
    name: str
    files: dict[str, str]
    steps: list[Step]
    interface: str = "eth0"
    quiet_s: float = QUIET_S


def own(name, nodes, *steps):
    text = (HERE / "configs" / f"{name}.conf").read_text()
    return Scenario(
        name, dict.fromkeys(nodes.split(), text), [Step("", "n1"), *(Step(*step) for step in steps)]
    )


SCENARIOS = [
    own(
        "negative",
        "n1 n2 n3",
        ("n1-a", "n2"),
        ("n1-a n2-a n3-a", "n1"),
        ("n1-a n2-a", "n1"),
        ("n1-a", "n2"),
        ("", "n1"),
    ),
    own(
        "positive",
        "n1 n2",
        ("n1-a", "n2"),
        ("n1-a n2-b", "n1"),
        ("n1-a n1-b n2-b", "n2"),
        ("n1-a n1-b n2-a n2-b", "n1"),
    ),
    own("nopreempt", "n1 n2", ("n1-a", "n2"), ("", "n2"), ("n2-a", "n1"), ("n1-a n2-a", ""), ("n1-a", "n2")),
    own("delay", "n1 n2", ("n1-a", "n2"), ("", "n1", 12)),
]


def import_corpus(taskd, directory):
    """Prints how many files import completely, and returns those that do."""
    files = sorted(directory.glob("*.conf"))
    complete, warned = [], 0
    for file in files:
        done = run(taskd, "import", "keepalived", f"n1={file}", codes=(0, 1, 2))
        if done.returncode != 2:
            Path("/run/imported.toml").write_text(done.stdout)
            run(taskd, "config", "check", "/run/imported.toml")
        if done.returncode == 0:
            complete.append(file)
            warned += ": warning: " in done.stderr
        else:
            reasons = [line for line in done.stderr.splitlines() if ": not imported: " in line]
            print("\n".join(reasons) or done.stderr.strip())
    print(
        f"{len(complete)} of {len(files)} files import completely; {warned} of those have warnings",
        flush=True,
    )
    return complete


def from_corpus(file):
    """Returns the sign of the weight and a scenario, if the file has one instance that tracks one script.

    The second node has the same file with a priority that is lower by 1. No command of the file is kept.
    """
    text = re.sub(r"[#!].*", "", file.read_text(errors="replace"))
    text = re.sub(r"(?m)^\s*(notify\w*|lvs_\w+|\w*user|\w+_src_ip|enable_script_security)\b.*", "", text)
    text = re.sub(r"unicast_peer\s*\{[^}]*\}", "", text)
    text, scripts = re.subn(r"(?m)^\s*script\s.*", 'script "${LAB}/check ${_INSTANCE} a"', text)
    words = text.split()
    priority = re.search(r"\bpriority\s+(\d+)", text)
    interfaces = set(re.findall(r"\b(?:interface|dev)\s+(\S+)", text))
    counts = [scripts, len(interfaces), *map(words.count, ["script", "vrrp_instance", "track_script"])]
    if set(counts) != {1} or not priority or re.search("include|notify|_file|_process|track_interface", text):
        return None
    second = text.replace(priority[0], f"priority {int(priority[1]) - 1}").replace("MASTER", "BACKUP")
    steps = [Step(failures) for failures in ["", "n1-a", "n1-a n2-a", "n2-a", ""]]
    numbers = [
        float(number) for number in re.findall(r"\b(?:interval|fall|rise|advert_int)\s+([\d.]+)", text)
    ]
    quiet_s = QUIET_S + max(numbers, default=0) ** 2
    weight = int(next(iter(re.findall(r"\bweight\s+(-?\d+)", text)), 0))
    name = re.sub(r"\W", "", file.stem)
    return (weight > 0) - (weight < 0), Scenario(
        name, {"n1": text, "n2": second}, steps, *interfaces, quiet_s
    )


def play(scenario, step, labs):
    """Waits until both programs have had the same, expected state for `quiet_s`, and returns the holder."""
    before = [lab.holders() for lab in labs]
    start = since = time.monotonic()
    for lab in labs:
        lab.fail(step.failures.split())
    last = None
    while True:
        states = [lab.state() for lab in labs]
        now = time.monotonic()
        holders = [[node for node, (addresses, *_) in state.items() if addresses] for state in states]
        if now < start + step.delay_s and holders != before:
            raise RuntimeError(f"the address moved after only {now - start:.1f} s: {holders}")
        holder = " ".join(holders[0])
        if (
            states != last
            or states[0] != states[1]
            or len(holders[0]) > 1
            or step.holder not in (None, holder)
        ):
            last, since = states, now
        elif now > since + scenario.quiet_s:
            return holder
        if now > start + scenario.quiet_s + DEADLINE_S:
            raise RuntimeError(f"{step}\n  keepalived: {states[0]}\n  taskd:      {states[1]}")
        time.sleep(0.5)


def compare(taskd, scenario):
    labs = [Lab(f"{scenario.name}-{program}", scenario) for program in ["keepalived", "taskd"]]
    try:
        labs[0].start_keepalived()
        labs[1].start_taskd(taskd)
        holders = [f"[{step.failures}] {play(scenario, step, labs) or 'none'}" for step in scenario.steps]
    except RuntimeError as error:
        print(f"FAILED {scenario.name}: {error}", *(lab.logs() for lab in labs), sep="\n", flush=True)
        return False
    finally:
        for lab in labs:
            lab.stop()
    print(f"same holders in {scenario.name}: {', '.join(holders)}", flush=True)
    return True


def main(taskd, corpus=None):
    if os.getpid() != 1:
        sys.exit("compare.py must be started by cargo xtask conformance keepalived")
    run("mount", "-t", "tmpfs", "-o", "mode=755", "lab", "/run")
    # The first suitable file with a negative weight, with a positive weight, and without one.
    chosen = {}
    for sign, scenario in filter(
        None, map(from_corpus, import_corpus(taskd, Path(corpus)) if corpus else [])
    ):
        chosen.setdefault(sign, scenario)
    scenarios = [*SCENARIOS, *chosen.values()]
    with ThreadPoolExecutor(4) as pool:
        passed = sum(pool.map(lambda scenario: compare(taskd, scenario), scenarios))
    print(f"keepalived and taskd agree in {passed} of {len(scenarios)} scenarios")
    sys.exit(passed != len(scenarios))


if __name__ == "__main__":
    main(*sys.argv[1:])
