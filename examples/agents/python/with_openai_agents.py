"""A support agent that uses the OpenAI Agents SDK."""

from agents import Agent, function_tool, set_tracing_disabled
from agents.tool_context import ToolContext
from openai import AsyncOpenAI
from openai_agents_steps import ModelTask, report_invalid_call, run_agent
from shop import BASE_URL, INSTRUCTIONS, TURNS_MAX, app, get_order, refund_if_approved
from taskd_worker import AsyncFlow

set_tracing_disabled(True)
# The step has retries of its own.
model = ModelTask(app, AsyncOpenAI(base_url=BASE_URL, api_key="unused", max_retries=0))


@function_tool(failure_error_function=report_invalid_call)
async def find_order(ctx: ToolContext[AsyncFlow], order: str) -> dict[str, str]:
    """Returns the status of an order."""
    return await ctx.context.run(f"find-{ctx.tool_call_id}", get_order.step(order))


@function_tool(failure_error_function=report_invalid_call)
async def refund(ctx: ToolContext[AsyncFlow], order: str) -> dict[str, str]:
    """Refunds an order if a person approves."""
    return await refund_if_approved(ctx.context, ctx.tool_call_id, order)


support = Agent[AsyncFlow](
    name="support", instructions=INSTRUCTIONS, model="mock", tools=[find_order, refund]
)


@app.workflow
async def agent(flow: AsyncFlow, question: str) -> str:
    return str(await run_agent(flow, "model", support, model, question, max_turns=TURNS_MAX))
