"""A backend for `django.tasks`, and for its backport `django-tasks`."""

from ._backend import TaskdBackend
from ._definition import options, using
from ._handler import get_app, step

__all__ = ["TaskdBackend", "get_app", "options", "step", "using"]
