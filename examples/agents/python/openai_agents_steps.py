"""Runs an agent of the OpenAI Agents SDK in a workflow, with one step for each model call."""

import itertools
from typing import Any

from agents import (
    Agent,
    AgentsException,
    ModelBehaviorError,
    OpenAIProvider,
    RunConfig,
    RunContextWrapper,
    Runner,
    UserError,
)
from openai import AsyncOpenAI, DefaultAsyncHttpxClient
from taskd_worker import App, AsyncFlow, Fail

# Sends nothing. Without it, each replay would create a pool whose finalizer starts a task at any time.
UNUSED_POOL = DefaultAsyncHttpxClient()


class ModelTask:
    """Defines the task that calls a model through the chat completions API."""

    def __init__(self, app: App, client: AsyncOpenAI, name: str = "model") -> None:
        @app.task(name=name, retries=5, timeout="10m")
        async def request(path: str, body: Any) -> Any:
            return await client.post(path, body=body, cast_to=object)

        self.client = client
        self.request = request


class StepClient(AsyncOpenAI):
    """The client of one agent run. Its steps are named `PREFIX-1`, `PREFIX-2` and so on."""

    def __init__(self, flow: AsyncFlow, task: ModelTask, prefix: str) -> None:
        super().__init__(base_url=task.client.base_url, api_key="unused", http_client=UNUSED_POOL)
        self._flow = flow
        self._task = task
        self._names = (f"{prefix}-{number}" for number in itertools.count(1))

    async def post(self, path: str, *, cast_to: Any, body: Any = None, **_: Any) -> Any:
        response = await self._flow.run(next(self._names), self._task.request.step(path, body))
        return cast_to.construct(**response)


def report_invalid_call(_: RunContextWrapper[AsyncFlow], error: Exception) -> str:
    """A tool's `failure_error_function`. The default one also hides failed steps and bugs."""
    if not isinstance(error, ModelBehaviorError):
        raise error
    return str(error)


async def run_agent(
    flow: AsyncFlow, name: str, agent: Agent[AsyncFlow], task: ModelTask, prompt: str, **options: Any
) -> Any:
    """Calls `Runner.run`. `name` must be unique in the workflow. Tools receive the flow as `ctx.context`."""
    provider = OpenAIProvider(openai_client=StepClient(flow, task, name), use_responses=False)
    # Each replay would export the spans again.
    config = RunConfig(model_provider=provider, tracing_disabled=True)
    try:
        return (await Runner.run(agent, prompt, context=flow, run_config=config, **options)).final_output
    except UserError as error:
        # The framework wraps a tool's exception. A failed step must fail the workflow, and a bug suspend it.
        raise error.__cause__ or error from None
    except AgentsException as error:
        # An exceeded limit or an invalid response is not a bug, so it must not suspend the workflow.
        raise Fail(str(error)) from error
