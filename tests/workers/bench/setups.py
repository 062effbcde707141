"""The configurations that the benchmark compares."""

import sys
from collections.abc import Mapping
from dataclasses import dataclass, field

# The share of `--backlog` with which each system takes about one and a half seconds.
BACKLOG_SHARES = {"taskd": 1.0, "Celery": 0.05, "Dramatiq": 0.125, "taskiq": 0.125}
SYSTEMS = tuple(BACKLOG_SHARES)
POOL_PROCESSES = 8

TASKD = "taskd_worker run {module}:app --log-level warning"
CELERY = "celery -A {module} worker --without-gossip --without-mingle --without-heartbeat --loglevel warning"


@dataclass(frozen=True)
class Setup:
    system: str
    variant: str
    # The arguments of `python -m` for each command that runs workers.
    workers: list[str]
    env: Mapping[str, str] = field(default_factory=dict)
    # The module in `bench.systems`, unless it is the system's own.
    application: str | None = None
    # True if taskd's node has default settings, and is measured while it archives and purges tasks.
    is_steady: bool = False

    @property
    def name(self) -> str:
        return f"{self.system}, {self.variant}"

    @property
    def module(self) -> str:
        return f"bench.systems.{self.application or f'with_{self.system.lower()}'}"

    @property
    def backlog_share(self) -> float:
        return BACKLOG_SHARES[self.system]

    def commands(self) -> list[list[str]]:
        return [[sys.executable, "-m", *line.format(module=self.module).split()] for line in self.workers]


def pool_setups() -> list[Setup]:
    """Returns the configurations that run one task at a time in each process."""
    prefork = f"{CELERY} --pool prefork -c {POOL_PROCESSES}"
    return [
        Setup("taskd", "process pool", [f"{TASKD} --pool process --concurrency {POOL_PROCESSES}"]),
        Setup("Celery", "prefork", [prefork]),
        Setup("Celery", "tuned prefork", [prefork]),
    ]


def celery_setups(acks: str) -> list[Setup]:
    """Returns the configurations that run the same Celery application. `acks` is `acks_late` or `default`."""
    taskd = f"taskd_worker run --celery {{module}} --log-level warning --concurrency {POOL_PROCESSES}"
    prefork = f"{CELERY} --pool prefork -c {POOL_PROCESSES}"
    return [
        Setup("taskd", acks, [taskd], {"BENCH_SERVER": "taskd"}, "celery_unchanged"),
        Setup("Celery", acks, [prefork], {"BENCH_SERVER": "redis"}, "celery_unchanged"),
        Setup("Celery", f"{acks}, tuned", [prefork], {"BENCH_SERVER": "redis"}, "celery_unchanged"),
    ]


def setups(concurrency: int) -> list[Setup]:
    """Returns the configurations with two processes. A system has two if neither is always the best."""
    taskd = f"{TASKD} --processes 2 --concurrency {concurrency}"
    dramatiq = f"dramatiq {{module}} --processes 2 --threads {concurrency}"
    taskiq = (
        f"taskiq worker {{module}}:broker --workers 2 --max-async-tasks {concurrency} --max-prefetch 256 "
        "--no-parse --log-level WARNING"
    )

    def polling(ms: int) -> dict[str, str]:
        # An idle Dramatiq worker polls, by default with pauses of up to one second.
        return {"dramatiq_worker_timeout": str(ms), "dramatiq_queue_prefetch": "256"}

    return [
        Setup("taskd", "threads", [taskd], is_steady=True),
        Setup("taskd", "async", [taskd], is_steady=True),
        Setup("Celery", "threads", [f"{CELERY} --pool threads -c {concurrency} -n w{n}" for n in (1, 2)]),
        Setup("Dramatiq", "2 ms polls", [dramatiq], polling(2)),
        Setup("Dramatiq", "20 ms polls", [dramatiq], polling(20)),
        Setup("taskiq", "stream", [taskiq]),
        Setup("taskiq", "list", [taskiq]),
    ]
