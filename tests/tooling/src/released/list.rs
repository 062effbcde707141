//! The table of releases. GitHub's cache of built binaries is keyed by this file.

use super::Release;

/// Every release, oldest first.
pub const RELEASES: &[Release] = &[
    Release { format: 1, version: "0.1.0", commit: "83675bda4595a2dd7b92a023506ef1133c73b16c" },
    Release { format: 2, version: "0.2.0", commit: "50b9f1cbce70509aefe866b9cc009b1654bc4a1e" },
    Release { format: 3, version: "0.3.0", commit: "993cdebf42be14c0deb9cdf455adfe797867b2cc" },
    Release { format: 4, version: "0.4.0", commit: "10f2537f05f1a9f8e6e17c41fa6a7d5aa8b4cba5" },
    Release { format: 5, version: "0.5.0", commit: "cb5719573db92170d2e4ffe92570d53c1a81454b" },
    Release { format: 6, version: "0.6.0", commit: "50d5a417e85ac68d42c38c24b802919507a12766" },
];

/// The last commit whose tree contains binaries, as `tests/released/N/taskd.lzma`.
pub(super) const PACKED_COMMIT: &str = "50d5a417e85ac68d42c38c24b802919507a12766";

/// The newest format whose binary is in [`PACKED_COMMIT`].
pub(super) const PACKED_FORMAT_MAX: u32 = 5;
