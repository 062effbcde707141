"""The shop's SQLite database, and a simulated payment provider."""

import os
import random
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager

SCHEMA = """
CREATE TABLE IF NOT EXISTS stock (item TEXT PRIMARY KEY, cents INTEGER NOT NULL, available INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS orders (
    id INTEGER PRIMARY KEY, customer TEXT NOT NULL, state TEXT NOT NULL DEFAULT 'new', task TEXT
);
CREATE TABLE IF NOT EXISTS lines (
    order_id INTEGER NOT NULL, item TEXT NOT NULL REFERENCES stock, quantity INTEGER NOT NULL,
    reserved INTEGER NOT NULL DEFAULT 0, PRIMARY KEY (order_id, item)
);
CREATE TABLE IF NOT EXISTS payments (key TEXT PRIMARY KEY, customer TEXT NOT NULL, cents INTEGER NOT NULL);
INSERT OR IGNORE INTO stock VALUES ('tea', 450, 100), ('cup', 1200, 20);
"""


def connect() -> sqlite3.Connection:
    return sqlite3.connect(os.environ.get("ORDERS_DB", "orders.db"), timeout=10)


def migrate() -> None:
    with closing(connect()) as db:
        db.executescript(SCHEMA)


@contextmanager
def transaction() -> Iterator[sqlite3.Connection]:
    with closing(connect()) as db, db:
        db.execute("PRAGMA foreign_keys = ON")
        db.execute("BEGIN IMMEDIATE")
        yield db


def response_is_lost() -> bool:
    return random.random() < 0.3


def pay(key: str, customer: str, cents: int) -> None:
    """Charges a customer at most once per key. Like a real provider, it can time out after charging."""
    with transaction() as db:
        db.execute("INSERT OR IGNORE INTO payments VALUES (?, ?, ?)", (key, customer, cents))
    if response_is_lost():
        raise TimeoutError("the payment provider did not respond")
