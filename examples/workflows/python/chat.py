"""A chat agent that answers messages in order, publishes its status, and restarts to bound its history."""

from services import app, call
from taskd_worker import Flow, MessageTimeout

TURNS_PER_RESTART = 50
# The context stays below 256 KiB, so that it needs no storage for large values.
CONTEXT_TURNS = 30
QUESTION_LENGTH_MAX = 2048

Turn = dict[str, str]


@app.task(retries=5)
def ask_model(user: str, number: int, context: list[Turn], question: str) -> str:
    questions = [*(turn["question"] for turn in context), question]
    call("model", [user, number], [text[:20] for text in questions])
    return f"You wrote {len(question)} characters, and I remember {len(context)} turns."


@app.workflow
def chat(flow: Flow, user: str, turns: int, context: list[Turn]) -> int:
    """Answers the topic `questions` until it receives None or is idle for a day. Returns the turn count."""

    def publish(state: str) -> None:
        flow.publish("status", {"state": state, "turns": turns, "latest": context[-3:]})

    for _ in range(TURNS_PER_RESTART):
        publish("waiting")
        try:
            question = flow.receive(f"question-{turns}", "questions", timeout="1d")
        except MessageTimeout:
            question = None
        if question is None:
            publish("closed")
            return turns
        publish("answering")
        question = str(question)[:QUESTION_LENGTH_MAX]
        answer = flow.run(f"answer-{turns}", ask_model.step(user, turns, context, question))
        context = [*context, {"question": question, "answer": answer}][-CONTEXT_TURNS:]
        turns += 1
    flow.restart(user, turns, context)
