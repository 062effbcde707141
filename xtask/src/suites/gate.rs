//! The steps of `.ci/run` that follow the static checks and the short tier of tests.

use super::list::Binary::Own;
use super::list::{ALONE, BACKGROUND, Suite, suite};

/// The steps mostly wait, and a compiler of the lowest priority uses the CPU time that they leave.
#[rustfmt::skip]
pub(super) const GATE: &[Suite] = &[
    suite("gate-builds", 20, BACKGROUND, Own, "check public-api product peers example",
        "The public API, the builds with other features than the tests, and clippy and the unit tests of \
         `examples/axum-service`"),
    suite("gate-ordinary", 3, 100, Own, "faults --dev --parts ordinary --sample",
        "Six routine operations"),
    suite("gate-years", 2, 100, Own, "faults --dev --parts years --sample",
        "Three simulated years with small limits"),
    suite("gate-resets", 1, 100, Own, "faults --dev --parts resets --sample",
        "Blocked clients of a virtual IP"),
    suite("gate-network", 1, 100, Own, "faults --dev --faults 6",
        "Six random network and node faults"),
    suite("gate-page", 2, 100, Own, "acceptance page --smoke",
        "Smoke test of the web UI and the chat example in Chromium"),
    suite("gate-tests", 19, ALONE, Own, "test --all --skip-short --sample",
        "The tests that are neither short nor long"),
];
