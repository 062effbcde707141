"""A parked function makes the same decisions as a replay, for generated programs with concurrent branches.

The names of the steps come from one counter, so any difference in the order of the branches is visible.
`SUITE_PROGRAMS` sets the number of programs.
"""

import asyncio
import contextlib
import itertools
import json
import os
import random
from collections import Counter
from typing import Any

from decisions import Leader
from taskd_worker import App, AsyncFlow, TaskFailed
from taskd_worker._replay.parking import Parking

PROGRAMS = int(os.environ.get("SUITE_PROGRAMS", "100"))
LEAVES = ["step"] * 4 + ["sleep", "receive", "first", "all", "value", "cleanup", "publish"]
BRANCHING = ["gather", "group", "race", "timeout", "finally", "lock"]

app = App("generated", edition="0.7", typed=False)
counts: Counter[str] = Counter()


@app.task
def act(trace: list[Any]) -> None: ...


def generate(chance: random.Random, depth: int) -> list[Any]:
    def operation() -> list[Any]:
        if not depth or chance.random() < 0.5:
            return [chance.choice(LEAVES)]
        return [chance.choice(BRANCHING), *(generate(chance, depth - 1) for _ in range(chance.randint(2, 3)))]

    return [operation() for _ in range(chance.randint(1, 3))]


@app.workflow
async def interpret(flow: AsyncFlow, program: list[Any]) -> list[Any]:
    counts["calls"] += 1
    names, lock = map("n{}".format, itertools.count()), asyncio.Lock()
    trace: list[Any] = []

    def start() -> Any:
        # The arguments grow, so that long programs defer their encoding.
        return flow.start(next(names), act.step([*trace, "x" * 1000]))

    async def run(operations: list[Any], is_locked: bool) -> None:
        for kind, *bodies in operations:
            with contextlib.suppress(TaskFailed, asyncio.TimeoutError):
                trace.append([kind, await apply(kind, bodies, is_locked), flow.now().timestamp()])

    async def apply(kind: str, bodies: list[Any], is_locked: bool) -> Any:
        match kind:
            case "step":
                return await start()
            case "sleep":
                await asyncio.sleep(5)
            case "receive":
                return await flow.receive(next(names), "topic")
            case "first":
                winner = await flow.first([start(), flow.start_receive(next(names), "topic"), start()])
                return winner.name, await winner
            case "all":
                return await flow.all([start(), start()])
            case "value":
                return await flow.value(next(names), lambda: len(trace))
            case "cleanup":
                flow.cleanup(next(names), act.step(trace))
            case "publish":
                flow.publish("length", len(trace))
            case "group" if hasattr(asyncio, "TaskGroup"):
                async with asyncio.TaskGroup() as group:
                    for body in bodies:
                        group.create_task(run(body, is_locked))
            case "gather" | "group":
                await asyncio.gather(*(run(body, is_locked) for body in bodies))
            case "race":
                tasks = [asyncio.create_task(run(body, is_locked)) for body in bodies]
                _, losers = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
                return [(tasks.index(loser), loser.cancel()) for loser in losers]
            case "timeout":
                await asyncio.wait_for(run(bodies[0], is_locked), 60)
            case "finally":
                try:
                    await run(bodies[0], is_locked)
                finally:
                    await start()
            case "lock":
                async with contextlib.nullcontext() if is_locked else lock:
                    await run(bodies[0], True)
        return None

    await run(program, False)
    return trace


class Worker:
    """Receives the changes since its last stored decision, if it has made one, or else the whole history."""

    def __init__(self) -> None:
        self.now = 0.0
        self.parking = Parking(2**30, lambda: self.now)
        self.base: dict[str, Any] | None = None

    def propose(self, leader: Leader, state: dict[str, Any], is_incremental: bool) -> dict[str, Any]:
        base, self.base = self.base, None
        if base and is_incremental:
            changes = {
                **state,
                "base": base["cursor"],
                "steps": [step for step in state["steps"] if step not in base["steps"]],
                "values": dict(state["values"].items() - base["values"].items()),
                "cleanups": state["cleanups"][len(base["cleanups"]) :],
            }
            if "history_missing" not in (decision := leader.propose(self.parking, changes)):
                return decision
            counts["misses"] += 1
        return leader.propose(self.parking, state)


def comparable(decision: dict[str, Any]) -> str:
    # Only an eager replay knows the size of the arguments, and a replay can record the winner of a cancelled
    # race. The arguments of the steps show the winners that the function has received.
    values = {name: text for name, text in decision.get("values", {}).items() if ":" not in name}
    return json.dumps({**decision, "values": values}, sort_keys=True)


def add_event(leader: Leader, chance: random.Random) -> None:
    unfinished = [name for name, step in leader.journal.unfinished.items() if step["kind"] != "message"]
    if unfinished and chance.random() < 0.8:
        name = chance.choice(unfinished)
        leader.finish(name, name, fails=not name.startswith("taskd:") and chance.random() < 0.15)
    else:
        key = str(chance.random())
        leader.inbox.add_message("topic", key, key, None)


def check(seed: int) -> None:
    chance = random.Random(seed)
    leader, workers = Leader(interpret, generate(chance, 3)), [Worker() for _ in range(chance.randint(1, 3))]
    for cursor in map(str, range(5000)):
        worker, state = chance.choice(workers), {**leader.state(), "cursor": cursor}
        if chance.random() < 0.05:
            worker.now += 3600
        calls = counts["calls"]
        decision = worker.propose(leader, state, chance.random() < 0.7)
        counts["resumptions"] += calls == counts["calls"]
        assert comparable(decision) == comparable(leader.propose()), f"seed {seed}"
        # Events can arrive while a decision is being made, and the leader can reject it.
        while chance.random() < 0.4:
            add_event(leader, chance)
        if chance.random() < 0.1:
            counts["rejections"] += 1
            continue
        worker.base = state
        if "outcome" in leader.store(decision):
            break
        while not leader.is_due():
            add_event(leader, chance)
    assert "result" in decision["outcome"], f"seed {seed}"
    cleanups = [cleanup["name"] for cleanup in leader.journal.cleanups]
    assert len(cleanups) == len(set(cleanups))
    counts["deferrals"] += "taskd:defer" in leader.state()["values"]
    for worker in workers:
        worker.parking.clear(1)


def test_parked_functions_decide_like_replays() -> None:
    for seed in range(PROGRAMS):
        check(seed)
    assert min(counts[name] for name in ("resumptions", "misses", "rejections", "deferrals")) > 0
    print(f"{PROGRAMS} programs: {dict(counts)}")
