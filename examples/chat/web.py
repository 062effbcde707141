"""The web server, which submits questions and relays the answers as server-sent events."""

import asyncio
import logging
import secrets
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Annotated

import store
from agent import answer
from fastapi import Body, Cookie, Depends, FastAPI, Header, HTTPException, Request, Response
from fastapi.sse import EventSourceResponse, ServerSentEvent
from fastapi.staticfiles import StaticFiles
from taskd_worker import ResultExpired, TaskdError, TaskFailed

HISTORY_TURNS_MAX = 10
QUESTION_LENGTH_MAX = 4_000

api = FastAPI()
log = logging.getLogger(__name__)


def current_conversation(
    request: Request, response: Response, conversation: Annotated[str, Cookie()] = ""
) -> str:
    """Identifies the browser by a secret cookie. A real application would use its login instead."""
    response.headers["Cache-Control"] = "no-store"
    if not conversation:
        conversation = secrets.token_urlsafe()
        is_https = request.url.scheme == "https"
        response.set_cookie("conversation", conversation, httponly=True, samesite="strict", secure=is_https)
    return conversation


Conversation = Annotated[str, Depends(current_conversation)]


def own_turn(id: str, conversation: Conversation) -> str:
    """Checks the owner. All tasks belong to the application, so taskd cannot tell its users apart."""
    if not store.contains(conversation, id):
        raise HTTPException(404, "turn not found")
    return id


@api.get("/turns")
def list_turns(conversation: Conversation) -> list[store.Turn]:
    return store.turns(conversation)


@api.post("/turns")
def ask(
    conversation: Conversation,
    question: Annotated[str, Body(embed=True, min_length=1, max_length=QUESTION_LENGTH_MAX)],
) -> store.Turn:
    history = [(turn.question, turn.answer) for turn in store.turns(conversation) if turn.answer]
    turn = store.Turn(answer.submit(question, history[-HISTORY_TURNS_MAX:]).id, question)
    store.add(conversation, turn)
    return turn


@api.get("/turns/{id}/events", response_class=EventSourceResponse)
async def events(
    id: Annotated[str, Depends(own_turn)], last_event_id: Annotated[str | None, Header()] = None
) -> AsyncIterator[ServerSentEvent]:
    """Relays the stream, and then the result. A browser that reconnects sends the last cursor itself."""
    handle = answer.handle(id)
    try:
        async for event in handle.astream(after=last_event_id):
            yield ServerSentEvent(event=event.type, id=event.cursor, data={"text": event.text})
    except (TaskdError, ValueError) as error:
        # For example, the cursor is invalid. The result is still available.
        log.warning("cannot stream the answer %s: %s", id, error)
        yield ServerSentEvent(event="gap", data={})
    try:
        text = await handle.aresult()
    except (TaskFailed, ResultExpired) as error:
        # The details are for operators.
        log.warning("there is no answer %s: %s", id, error)
        yield ServerSentEvent(event="failed", data={})
    else:
        await asyncio.to_thread(store.set_answer, id, text)
        yield ServerSentEvent(event="answer", data={"text": text})


api.mount("/", StaticFiles(directory=Path(__file__).parent / "static", html=True))
