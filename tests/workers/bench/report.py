"""Formats the figures, and compares taskd with the best peer."""

import statistics
from collections.abc import Mapping, Sequence

# The figures of each round, by the name of the configuration.
Rounds = Mapping[str, Sequence[Mapping[str, float]]]

COLUMNS = {
    "one_by_one": "One by one (tasks/s)",
    "drain": "Backlog (tasks/s)",
    "p50": "Submit to result, p50 (ms)",
    "p99": "p99 (ms)",
}
RATE_GOALS = {"one_by_one": 1.5, "drain": 5.0}


def cell(figure: str, values: Sequence[float]) -> str:
    style = ",.0f" if figure in RATE_GOALS else ".2f"
    spread = f" ({min(values):{style}} to {max(values):{style}})" if len(values) > 1 else ""
    return f"{statistics.median(values):{style}}{spread}"


def table(rounds: Rounds) -> list[str]:
    lines = [f"| Configuration | {' | '.join(COLUMNS.values())} |", "|---" * (len(COLUMNS) + 1) + "|"]
    for name, measured in rounds.items():
        cells = (cell(figure, [each[figure] for each in measured]) for figure in COLUMNS)
        lines.append(f"| {name} | {' | '.join(cells)} |")
    return lines


def goals(rounds: Rounds) -> list[str]:
    """Compares the best configuration of taskd with the best one of all peers, in each scenario."""
    own = [name for name in rounds if name.startswith("taskd")]
    peers = [name for name in rounds if name not in own]
    if not own or not peers:
        return []
    lines = ["| Scenario | taskd | Best peer | Ratio | Goal |", "|---|---|---|---|---|"]
    for figure in (*RATE_GOALS, "p50"):
        medians = {name: statistics.median(each[figure] for each in rounds[name]) for name in rounds}
        goal = RATE_GOALS.get(figure)
        ours, theirs = ((max if goal else min)(names, key=medians.__getitem__) for names in (own, peers))
        ratio = medians[ours] / medians[theirs]
        target, is_met = (f"At least {goal:g}", ratio >= goal) if goal else ("Below 1", ratio < 1)
        verdict = "met" if is_met else "**missed**"
        lines.append(f"| {COLUMNS[figure]} | {ours} | {theirs} | {ratio:.2f} | {target}, {verdict} |")
    return lines
