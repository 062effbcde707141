"""The tasks of `bench.output`, and the reader of its streams. `output_taskd.mjs` has the same.

Usage: python output_taskd.py STREAMS TOKENS INTERVAL_MS
"""

import asyncio
import json
import os
import sys
import time

from taskd_worker import App, context

# The time for submitting the tasks and opening their streams, before the first token.
LEAD_MS = 500

app = App("bench", edition=os.environ.get("BENCH_EDITION", "0.7"), typed=False)


def now_ms():
    return time.monotonic() * 1000


@app.task
async def silent(number):
    return number + 1


@app.task
async def logging(number):
    print("processing order", number)
    return number + 1


@app.task
async def speak(start_ms, tokens, interval_ms):
    """Writes the current time at fixed intervals, and returns how late the last token was."""
    for number in range(tokens):
        due_ms = start_ms + number * interval_ms
        await asyncio.sleep(max(0, due_ms - now_ms()) / 1000)
        context().write(f"{now_ms():.2f}\n")
    return now_ms() - due_ms


async def listen(handle):
    latencies_ms, partial = [], ""
    async for event in handle.astream(timeout=120):
        if event.type == "gap":
            raise RuntimeError(f"a stream has a gap: {event}")
        received_ms = now_ms()
        *lines, partial = (partial + event.text).split("\n")
        latencies_ms += [received_ms - float(line) for line in lines]
    return latencies_ms


async def main(streams, tokens, interval_ms):
    start_cpu, start_ms = time.process_time(), now_ms() + LEAD_MS
    starts = (start_ms + interval_ms * number / streams for number in range(streams))
    handles = speak.submit_many((start, tokens, interval_ms) for start in starts)
    latencies_ms = await asyncio.gather(*map(listen, handles))
    cpu_s = time.process_time() - start_cpu
    print(json.dumps({"latencies_ms": latencies_ms, "cpu_s": cpu_s, "late_ms": max(app.results(handles))}))


if __name__ == "__main__":
    asyncio.run(main(*map(int, sys.argv[1:])))
