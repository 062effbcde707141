"""The defaults that each edition selects. A released edition never changes."""

from typing import NamedTuple


class Defaults(NamedTuple):
    typed: bool = False
    capture_logs: bool = False
    capture_output: bool = False
    """True if captured logs include standard output and standard error."""
    process_pool: bool = False
    """True if a worker with synchronous handlers uses the process pool."""
    strict_replay: bool = False
    catchable_limits: bool = False
    """True if a workflow function can catch an exceeded limit."""
    log_once: bool = False
    """True if a replay omits the log records of earlier replays."""
    enqueue_on_commit: bool = False
    """True if the Django backend delays a submission until the open transaction commits."""
    spans: bool = False
    """True if each attempt has an OpenTelemetry span."""
    discard_arguments: bool = False
    """True if the cluster deletes the large arguments of a workflow's steps after their success."""
    strict_restart: bool = False
    """True if a reaction to the exception of a restart suspends the workflow, instead of being ignored."""
    strict_threads: bool = False
    """True if a flow call from another thread suspends the workflow."""
    validate_results: bool = False
    """True if a step fails, and a workflow is suspended, when its result does not decode."""
    decision_slots: bool = False
    """True if the decisions of workflows do not share the slots of tasks."""
    live_logs: bool = False
    """True if captured logs are sent to the cluster while an attempt runs, and remain after a success."""
    pause_undeclared: bool = False
    """True if the cluster pauses a schedule once the app no longer declares it."""


_EDITIONS = {
    "0.5": Defaults(
        typed=True,
        capture_logs=True,
        capture_output=True,
        process_pool=True,
        strict_replay=True,
        catchable_limits=True,
        log_once=True,
        enqueue_on_commit=True,
        spans=True,
    )
}
_EDITIONS["0.6"] = _EDITIONS["0.5"]._replace(discard_arguments=True, strict_restart=True)
_EDITIONS["0.7"] = _EDITIONS["0.6"]._replace(
    strict_threads=True, validate_results=True, decision_slots=True, live_logs=True, pause_undeclared=True
)


def defaults_of(edition: object) -> Defaults:
    if edition is None:
        return Defaults()
    if not isinstance(edition, str) or edition not in _EDITIONS:
        known = " or ".join(map(repr, _EDITIONS))
        raise ValueError(f"unknown edition {edition!r:.80}: this version of taskd-worker supports {known}")
    return _EDITIONS[edition]
