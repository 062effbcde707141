"""Loads Nautobot's Celery application, as `nautobot-server celery` does."""

import importlib

import nautobot

nautobot.setup()
app = importlib.import_module("nautobot.core.celery").app
