"""Runs two tasks through the client that openapi-python-client generates as `taskd_client`."""

import os
import time

from taskd_client import AuthenticatedClient
from taskd_client.api.tasks import tasks_list, tasks_many, tasks_read, tasks_show
from taskd_client.models import Accepted, AttemptEndExited, NewTask, Problem, TaskPage, TaskState, TaskView

TIMEOUT_SECONDS = 60


def run(client: AuthenticatedClient, script: str) -> TaskView:
    """Submits a shell script and waits until it has finished."""
    accepted = tasks_many.sync(client=client, body=NewTask(command=["sh", "-c", script]))
    assert isinstance(accepted, Accepted), accepted
    assert isinstance(accepted.id, str), accepted
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        task = tasks_show.sync(accepted.id, client=client)
        assert isinstance(task, TaskView), task
        if isinstance(task.finished_ms, int):
            return task
        time.sleep(0.1)
    raise TimeoutError(f"task {accepted.id} did not finish")


def check(client: AuthenticatedClient, code: int, state: TaskState) -> None:
    """Checks the result, the output and the listing of a task that exits with `code`."""
    task = run(client, f"echo python; exit {code}")
    assert task.state is state, task
    end = task.attempts[-1].end
    assert isinstance(end, AttemptEndExited), end
    exit_code: int = end.exited.code
    assert exit_code == code, end

    output = tasks_read.sync(task.id, client=client)
    assert output == "python\n", output
    page = tasks_list.sync(client=client, state=state.value)
    assert isinstance(page, TaskPage), page
    assert task.id in [listed.id for listed in page.tasks], page


def main() -> None:
    url, token = os.environ["NODE_URL"], os.environ["NODE_TOKEN"]
    with AuthenticatedClient(url, token, httpx_args={"trust_env": False}) as client:
        check(client, 0, TaskState.SUCCEEDED)
        check(client, 3, TaskState.FAILED)
        missing = tasks_show.sync("f" * 32, client=client)
        assert isinstance(missing, Problem), missing
        assert missing.status == 404, missing


if __name__ == "__main__":
    main()
