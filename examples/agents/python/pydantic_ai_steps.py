"""Runs a pydantic-ai agent in a workflow, with one step for each model call."""

import itertools
from typing import Any, TypeVar

from pydantic import TypeAdapter
from pydantic_ai import Agent, AgentRunError, ModelMessage, ModelMessagesTypeAdapter, ModelResponse
from pydantic_ai.models import Model, ModelRequestParameters
from pydantic_ai.models.wrapper import WrapperModel
from pydantic_ai.settings import ModelSettings
from taskd_worker import App, AsyncFlow, Fail

Output = TypeVar("Output")

RESPONSE = TypeAdapter(ModelResponse)

# The framework generates these fields again in each replay. The model does not need them.
VOLATILE: Any = {
    "timestamp": True,
    "run_id": True,
    "conversation_id": True,
    "parts": {"__all__": {"timestamp"}},
}


class ModelTask:
    """Defines the task that calls a model."""

    def __init__(self, app: App, model: Model, name: str = "model") -> None:
        @app.task(name=name, retries=5, timeout="10m")
        async def request(messages: Any, settings: Any, parameters: ModelRequestParameters) -> Any:
            decoded = ModelMessagesTypeAdapter.validate_python(messages)
            # With `ModelResponse` as the annotation, the SDK warns that untyped dates become text.
            return RESPONSE.dump_python(await model.request(decoded, settings, parameters), mode="json")

        self.model = model
        self.request = request


class StepModel(WrapperModel):
    """The model of one agent run. Its steps are named `PREFIX-1`, `PREFIX-2` and so on."""

    def __init__(self, flow: AsyncFlow, task: ModelTask, prefix: str) -> None:
        super().__init__(task.model)
        self._flow = flow
        self._task = task
        self._names = (f"{prefix}-{number}" for number in itertools.count(1))

    async def request(
        self,
        messages: list[ModelMessage],
        model_settings: ModelSettings | None,
        model_request_parameters: ModelRequestParameters,
    ) -> ModelResponse:
        encoded = ModelMessagesTypeAdapter.dump_python(messages, mode="json", exclude={"__all__": VOLATILE})
        step = self._task.request.step(encoded, model_settings, model_request_parameters)
        return RESPONSE.validate_python(await self._flow.run(next(self._names), step))


async def run_agent(
    flow: AsyncFlow, name: str, agent: Agent[AsyncFlow, Output], task: ModelTask, prompt: str, **options: Any
) -> Output:
    """Calls `agent.run`. `name` must be unique in the workflow. Tools receive the flow as `ctx.deps`."""
    model = StepModel(flow, task, name)
    try:
        output: Output = (await agent.run(prompt, model=model, deps=flow, **options)).output
    except AgentRunError as error:
        # An exceeded limit or an invalid response is not a bug, so it must not suspend the workflow.
        raise Fail(str(error)) from error
    return output
