"""A support agent that uses pydantic-ai."""

from openai import AsyncOpenAI
from pydantic_ai import Agent, RunContext, UsageLimits
from pydantic_ai.models.openai import OpenAIChatModel
from pydantic_ai.providers.openai import OpenAIProvider
from pydantic_ai_steps import ModelTask, run_agent
from shop import BASE_URL, INSTRUCTIONS, TURNS_MAX, app, get_order, refund_if_approved
from taskd_worker import AsyncFlow

# The step has retries of its own.
client = AsyncOpenAI(base_url=BASE_URL, api_key="unused", max_retries=0)
model = ModelTask(app, OpenAIChatModel("mock", provider=OpenAIProvider(openai_client=client)))
support = Agent(name="support", instructions=INSTRUCTIONS, deps_type=AsyncFlow)


@support.tool
async def find_order(ctx: RunContext[AsyncFlow], order: str) -> dict[str, str]:
    """Returns the status of an order."""
    return await ctx.deps.run(f"find-{ctx.tool_call_id}", get_order.step(order))


@support.tool
async def refund(ctx: RunContext[AsyncFlow], order: str) -> dict[str, str]:
    """Refunds an order if a person approves."""
    return await refund_if_approved(ctx.deps, ctx.tool_call_id, order)


@app.workflow
async def agent(flow: AsyncFlow, question: str) -> str:
    limits = UsageLimits(request_limit=TURNS_MAX)
    return await run_agent(flow, "model", support, model, question, usage_limits=limits)
