import json

from django.http import HttpRequest, JsonResponse
from django.urls import path

from .tasks import TASKS
from .worker import APP_TASKS


def enqueue(request: HttpRequest, name: str) -> JsonResponse:
    return JsonResponse({"id": TASKS[name].enqueue(**json.loads(request.body)).id})


def submit(request: HttpRequest, name: str) -> JsonResponse:
    return JsonResponse({"id": APP_TASKS[name].submit(**json.loads(request.body)).id})


urlpatterns = [path("<name>", enqueue), path("app/<name>", submit)]
