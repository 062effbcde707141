"""The conversations, in SQLite. A turn is a question with its answer, and has the ID of its task."""

import os
import sqlite3
from contextlib import closing
from dataclasses import dataclass
from typing import Any

DATABASE = os.environ.get("CHAT_DATABASE", "chat.db")
SCHEMA = """
CREATE TABLE IF NOT EXISTS turns (id TEXT PRIMARY KEY, conversation TEXT, question TEXT, answer TEXT);
CREATE INDEX IF NOT EXISTS turns_by_conversation ON turns (conversation);
"""


@dataclass
class Turn:
    id: str
    question: str
    answer: str | None = None


def _execute(statement: str, *parameters: str) -> list[Any]:
    with closing(sqlite3.connect(DATABASE)) as database, database:
        database.executescript(SCHEMA)
        return database.execute(statement, parameters).fetchall()


def turns(conversation: str) -> list[Turn]:
    query = "SELECT id, question, answer FROM turns WHERE conversation = ? ORDER BY rowid"
    return [Turn(*row) for row in _execute(query, conversation)]


def contains(conversation: str, id: str) -> bool:
    return bool(_execute("SELECT 1 FROM turns WHERE conversation = ? AND id = ?", conversation, id))


def add(conversation: str, turn: Turn) -> None:
    _execute("INSERT INTO turns VALUES (?, ?, ?, NULL)", turn.id, conversation, turn.question)


def set_answer(id: str, answer: str) -> None:
    _execute("UPDATE turns SET answer = ? WHERE id = ?", answer, id)
