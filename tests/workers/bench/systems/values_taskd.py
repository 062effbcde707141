"""The tasks of `bench.values` for taskd's own SDK."""

from taskd_worker import App

from . import PORT, TIMEOUT_S

app = App("bench", url=f"http://127.0.0.1:{PORT}")


@app.task
def length(text):
    return len(text)


@app.task
def echo(text):
    return text


@app.task(queue="small")
def increment(number):
    return number + 1


def submit(name, argument):
    return globals()[name].submit(argument)


def result(handle):
    return handle.result(timeout=TIMEOUT_S)
