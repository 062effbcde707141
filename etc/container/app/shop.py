"""The tasks of the Compose example. Restart the worker after a change."""

from taskd_worker import App

app = App("shop", edition="0.6")


@app.task(retries=3, timeout="1m")
def charge(customer: str, cents: int) -> str:
    return f"charged {customer} {cents} cents"
