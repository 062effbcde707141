"""The tasks of the Compose example. Restart the worker after a change."""

from taskd_worker import App

# Typed values need pydantic, which the image does not contain.
app = App("shop", edition="0.6", typed=False)


@app.task(retries=3, timeout="1m")
def charge(customer: str, cents: int) -> str:
    return f"charged {customer} {cents} cents"
