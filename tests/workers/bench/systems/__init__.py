"""One module for each system, with the task `increment` and these functions:

- `async submit(number)` returns a handle when the task is stored.
- `submit_many(count)`, which is optional, fills the backlog faster. Its time is not measured.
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
