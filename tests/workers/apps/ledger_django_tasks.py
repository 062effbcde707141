"""The tasks of ledger_django.py."""

from importlib import import_module

from ledger_django import PACKAGE


def double(number: int) -> int:
    return 2 * number


double = import_module(PACKAGE).task(double)
