"""The task that asks the model, and streams its tokens."""

import os

from openai import AsyncOpenAI
from openai.types.chat import ChatCompletionMessageParam
from taskd_worker import App, context

BASE_URL = os.environ.get("OPENAI_BASE_URL", "http://127.0.0.1:8098/v1")
API_KEY = os.environ.get("OPENAI_API_KEY", "unused")
MODEL = os.environ.get("CHAT_MODEL", "mock")
INSTRUCTIONS = "You are a helpful assistant. Answer in plain text."

app = App("chat", edition="0.7")


@app.task(retries=3, timeout="5m", queue_timeout="5m")
async def answer(question: str, history: list[tuple[str, str]]) -> str:
    """Answers a question, given the earlier questions and answers."""
    messages: list[ChatCompletionMessageParam] = [{"role": "system", "content": INSTRUCTIONS}]
    for earlier_question, earlier_answer in history:
        messages.append({"role": "user", "content": earlier_question})
        messages.append({"role": "assistant", "content": earlier_answer})
    messages.append({"role": "user", "content": question})

    tokens: list[str] = []
    is_finished = False
    # The task has retries of its own.
    async with AsyncOpenAI(base_url=BASE_URL, api_key=API_KEY, max_retries=0) as client:
        async for chunk in await client.chat.completions.create(model=MODEL, messages=messages, stream=True):
            for choice in chunk.choices:
                is_finished |= choice.finish_reason is not None
                if token := choice.delta.content:
                    context().write(token)
                    tokens.append(token)
    if not is_finished:
        raise ConnectionError("the model's response ended early")
    # The stream is a preview. Only the result is durable.
    return "".join(tokens)
