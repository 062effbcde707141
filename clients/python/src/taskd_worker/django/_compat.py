"""Selects between `django.tasks` and its backport, which have the same interface."""

from importlib import import_module
from typing import Any

import django
from django.conf import settings

_USE_BACKPORT = django.VERSION < (6,) or (settings.configured and "django_tasks" in settings.INSTALLED_APPS)
_PACKAGE = "django_tasks" if _USE_BACKPORT else "django.tasks"

tasks: Any = import_module(_PACKAGE)
base: Any = import_module(f"{_PACKAGE}.base")
signals: Any = import_module(f"{_PACKAGE}.signals")
exceptions: Any = import_module(f"{_PACKAGE}.exceptions")
BaseTaskBackend: Any = import_module(f"{_PACKAGE}.backends.base").BaseTaskBackend
InvalidTask: type[Exception] = exceptions.InvalidTaskError if _USE_BACKPORT else exceptions.InvalidTask
normalize_json: Any = import_module(
    "django_tasks.utils" if _USE_BACKPORT else "django.utils.json"
).normalize_json
