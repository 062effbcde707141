"""A backend for `django.tasks`, and for its backport `django-tasks`."""

from ._backend import TaskdBackend

__all__ = ["TaskdBackend"]
