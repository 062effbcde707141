"""The cases that do not apply to the Rust worker. It runs every other case.

`threads.py` and `languages.py` have the counterparts of several of them.
"""

NOT_FOR_RUST = {
    # calls
    "task_without_a_worker_waits": "involves no worker",
    "calls_the_other_sdk": "tests the Python and TypeScript clients against each other's workers",
    "logs_are_not_stored_by_default": "the application selects what the worker captures",
    "jobs": "the context has no step, origin or inputs",
    # features
    "failed_attempt_stores_the_tail_of_its_log": "the worker captures no printed text",
    "invalid_schedule_appears_in_the_cluster_status": "the worker declares no schedules",
    "worker_takes_only_the_selected_queues": "the worker has no queues; its handlers select its kinds",
    # isolation
    "thousand_healthy_tasks_succeed_among_bad_ones": "no supervisor replaces a crashed or leaking process",
    "only_the_crashing_task_uses_up_retries": "the leader attributes a crash; see `handlers/crashes.rs`",
    "task_is_killed_for_a_neighbor_at_most_once": "a timeout kills no process",
    "unrepeatable_task_never_shares_a_process": "all handlers share one process",
    "unrepeatable_task_gets_an_unused_process": "all handlers share one process",
    "processes_are_recycled_by_task_count_and_memory": "there is no process pool",
    # stopping
    "killed_supervisor_takes_its_handlers_along": "there is no supervisor",
    "crashed_process_is_reported_and_replaced": "there is no supervisor",
    "result_above_a_proxy_limit_fails_permanently": "the worker does not use HTTP",
    # tolerance
    "guards_enforce_each_deadline_for_a_frozen_supervisor": "there is no supervisor, and no guard",
}
