"""Runs Nautobot's own jobs through its REST API, and prints the outcomes."""

import json
import time

import nautobot
from django.apps import apps
from django.test import Client

nautobot.setup()
client = Client()
client.force_login(apps.get_model("users.User").objects.create_superuser("admin"))
manufacturer = apps.get_model("contenttypes.ContentType").objects.get(model="manufacturer")


def run_job(name, **data):
    """Nautobot rejects the request unless `inspect().active_queues` shows a worker for the job's queue."""
    body = {"data": {"content_type": manufacturer.pk, **data}}
    response = client.post(f"/api/extras/jobs/{name}/run/", body, "application/json")
    assert response.status_code == 201, response.content
    result = apps.get_model("extras.JobResult").objects.get(pk=response.json()["job_result"]["id"])
    while result.status not in ("SUCCESS", "FAILURE"):
        time.sleep(0.1)
        result.refresh_from_db()
    return result


imported = run_job("Import Objects", csv_data="name\nAcme\nGlobex")
invalid = run_job("Import Objects", csv_data="description\nThe name is missing")
exported = run_job("Export Object List", export_fields="name")
outcomes = {
    "states": [result.status for result in (imported, invalid, exported)],
    "has_error_log": invalid.job_log_entries.filter(log_level="error").exists(),
    "export": exported.files.get().file.read().decode("utf-8-sig").split()[-2:],
    "workers": client.get("/api/status/").json()["celery-workers-running"],
    "is_on_status_page": exported.worker in client.get("/worker-status/").text,
}
print(json.dumps(outcomes))
