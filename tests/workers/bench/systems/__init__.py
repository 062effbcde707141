"""One module for each system, with the task `increment` and these functions:

- `async submit(number)` returns a handle when the task is stored.
- `submit_many(count)`, which is optional, fills the backlog faster. Its time is not measured.
- `send(number)`, which is optional, is the call of each concurrent submitter. Threads call a blocking
  function, and asyncio tasks an async one.
- `check_steady_state()`, which is optional, raises an exception if the server was not in its steady state.
- `async result(handle)` waits for the result.
- `stored()` returns the number of stored results.

The `workflows_` and `values_` modules belong to `bench.workflows` and `bench.values`, whose clients describe
them. `bench.output` runs copies of the `output_` modules.
`BENCH_PORT` is the server's port, and `BENCH_VARIANT` selects a configuration.
"""

import os

PORT = int(os.environ["BENCH_PORT"])
VARIANT = os.environ["BENCH_VARIANT"]
TIMEOUT_S = 60
