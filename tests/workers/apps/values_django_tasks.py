"""The tasks of values_django.py."""

from importlib import import_module

from values_django import PACKAGE


def repeat(text: str, factor: int) -> str:
    return text * factor


repeat = import_module(PACKAGE).task(repeat)
