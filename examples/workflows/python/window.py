"""A crawler that fetches any number of pages through a sliding window."""

from services import app, call
from taskd_worker import Flow, Pending

WIDTH = 4
PAGES_PER_RESTART = 25


@app.task(retries=3)
def fetch_page(site: str, page: int) -> None:
    call("fetch", [site, page])


@app.workflow
def crawl(flow: Flow, site: str, start: int, count: int) -> int:
    """Fetches the pages from `start` to `count`, at most `WIDTH` at a time. Returns `count`."""
    stop = min(start + PAGES_PER_RESTART, count)
    running: list[Pending[None]] = []
    for page in range(start, stop):
        if len(running) == WIDTH:
            finished = flow.first(running)
            running.remove(finished)
            # `first` also returns a step that has failed.
            finished.result()
        running.append(flow.start(f"page-{page}", fetch_page.step(site, page)))
    # A restart or a return would cancel the steps that have lost a race.
    flow.all(running)
    if stop < count:
        flow.restart(site, stop, count)
    return count
