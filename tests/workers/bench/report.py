"""Formats the figures, and compares taskd with the best peer."""

import operator
import statistics
from collections.abc import Mapping, Sequence

# The figures of each round, by the name of the configuration.
Rounds = Mapping[str, Sequence[Mapping[str, float]]]

COLUMNS = {
    "one_by_one": "One by one (tasks/s)",
    "concurrent": "32 concurrent submitters (tasks/s)",
    "drain": "Backlog (tasks/s)",
    "workflows": "Workflows/s",
    "p50": "Submit to result, p50 (ms)",
    "p99": "p99 (ms)",
    "memory": "Memory, PSS (MiB)",
    "processes": "Processes",
    "short": "Workers, short (ms)",
    "long": "Workers, long (ms)",
    "ratio": "Ratio",
    "node_ratio": "Ratio of the node",
    "before": "Before (MiB)",
    "half": "Half of them (MiB)",
    "all": "All (MiB)",
    "application": "Application (ms)",
    "server": "Server (ms)",
    "total": "Total (ms)",
    "documents": "Tasks/s",
    "running_peak": "Server's peak memory (MiB)",
    "backlog_peak": "With a backlog (MiB)",
    "token_p50": "Write to read, p50 (ms)",
    "token_p99": "p99 (ms)",
    "token_max": "Maximum (ms)",
    "node_us": "CPU of the node (µs)",
    "worker_us": "Worker (µs)",
    "supervisor_us": "Supervisor (µs)",
    "handler_us": "Handlers (µs)",
    "reader_us": "Reader (µs)",
    "late": "Last token's delay (ms)",
}
STYLES = {"p50": ".2f", "p99": ".2f", "ratio": ".1f", "node_ratio": ".1f", "documents": ".1f"}
RATES = ("one_by_one", "concurrent", "drain", "workflows", "documents")

# The bound on the ratio of taskd to each peer, by figure. None only prints the ratio.
Goals = Mapping[str, tuple[str, float] | None]
RELATIONS = {"At least": operator.ge, "At most": operator.le, "Below": operator.lt}
GOALS: Goals = {
    "one_by_one": ("At least", 1.5),
    "concurrent": ("At least", 3),
    "drain": ("At least", 5),
    "p50": ("Below", 1),
    "p99": None,
}
# The figures whose goal applies to one peer only.
GOAL_PEERS = {"concurrent": "Dramatiq"}
POOL_GOALS: Goals = {"drain": ("At least", 3), "memory": ("At most", 1)}
CELERY_GOALS: Goals = {"one_by_one": None, "drain": ("At least", 3), "p50": None, "p99": ("Below", 1)}


def spread(values: Sequence[float], style: str) -> str:
    """Formats the median and the range."""
    extremes = f" ({min(values):{style}}\N{EN DASH}{max(values):{style}})" if len(values) > 1 else ""
    return f"{statistics.median(values):{style}}{extremes}"


def cell(figure: str, values: Sequence[float]) -> str:
    return spread(values, STYLES.get(figure, ".0f"))


def summary(figures: Mapping[str, float]) -> str:
    return ", ".join(f"{name} {cell(name, [value])}" for name, value in figures.items())


def table(rounds: Rounds) -> list[str]:
    columns = {figure: COLUMNS[figure] for figure in next(iter(rounds.values()))[0]}
    lines = [f"| Configuration | {' | '.join(columns.values())} |", "|---" * (len(columns) + 1) + "|"]
    for name, measured in rounds.items():
        cells = (cell(figure, [each[figure] for each in measured]) for figure in columns)
        lines.append(f"| {name} | {' | '.join(cells)} |")
    return lines


def goals(rounds: Rounds, bounds: Goals) -> list[str]:
    """Compares the best configurations of taskd, of each peer and of all peers. A goal must hold for each."""
    systems: dict[str, list[str]] = {}
    for name in rounds:
        systems.setdefault(name.partition(",")[0], []).append(name)
    own = systems.pop("taskd", None)
    if not own or not systems:
        return []
    if len(systems) > 1:
        systems["the best peer"] = [name for names in systems.values() for name in names]
    lines = [f"| Scenario | {' | '.join(f'taskd ÷ {system}' for system in systems)} | Goal |"]
    lines.append("|---" * (len(systems) + 2) + "|")
    for figure, goal in bounds.items():
        ours = best(rounds, own, figure)
        ratios = [
            [this / other for this, other in zip(ours, best(rounds, names, figure), strict=True)]
            for names in systems.values()
        ]
        verdict = "None"
        peer = GOAL_PEERS.get(figure)
        judged = [each for system, each in zip(systems, ratios, strict=True) if peer in (None, system)]
        if goal and judged:
            relation, bound = goal
            is_met = all(RELATIONS[relation](statistics.median(each), bound) for each in judged)
            scope = f" for {peer}" if peer else ""
            verdict = f"{relation} {bound:g}{scope}, {'met' if is_met else '**missed**'}"
        cells = " | ".join(spread(each, ".2f") for each in ratios)
        lines.append(f"| {COLUMNS[figure]} | {cells} | {verdict} |")
    return lines


def best(rounds: Rounds, names: Sequence[str], figure: str) -> list[float]:
    """Returns each round's figure for the configuration that has the best median."""
    candidates = [[each[figure] for each in rounds[name]] for name in names]
    return (max if figure in RATES else min)(candidates, key=statistics.median)
