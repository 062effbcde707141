"""A Flask-SQLAlchemy application that pushes its context and connects on import, as many for Celery do."""

import os
from datetime import date
from decimal import Decimal

from flask import Flask, request
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.exc import OperationalError
from taskd_worker import App

RELEASE = int(os.environ["SHOP_RELEASE"])

web = Flask(__name__)
web.config["SQLALCHEMY_DATABASE_URI"] = "postgresql+psycopg://"
web.config["SQLALCHEMY_ENGINE_OPTIONS"] = {"pool_pre_ping": True}
db = SQLAlchemy(web)
web.app_context().push()
app = App("shop", typed=True, capture_logs=True)


class Entry(db.Model):
    __tablename__ = "entries"
    key = db.Column(db.Text, primary_key=True)
    amount = db.Column(db.Numeric)
    day = db.Column(db.Date)
    release = db.Column(db.Integer, default=RELEASE)


web.logger.info("starting with %d entries", Entry.query.count())


@app.task(retries=100, retry_backoff_max="1s", retry_on=(OperationalError,))
def pay(number: int, amount: Decimal, day: date) -> None:
    db.session.merge(Entry(key=f"debit-{number}", amount=-amount, day=day))
    db.session.flush()
    db.session.merge(Entry(key=f"credit-{number}", amount=amount, day=day))
    db.session.flush()
    if number % 5 == 0:
        raise ValueError("the card was declined")
    db.session.commit()


tasks = {"pay": pay}

if RELEASE >= 2:

    @app.task
    def refund(number: int, amount: Decimal, day: date) -> None:
        db.session.add(Entry(key=f"refund-{number}", amount=-amount, day=day))
        db.session.commit()

    tasks["refund"] = refund


@web.post("/<name>")
def submit(name: str) -> dict[str, str]:
    order = request.json
    handle = tasks[name].submit(order["number"], Decimal(order["amount"]), date.fromisoformat(order["day"]))
    return {"id": handle.id}
