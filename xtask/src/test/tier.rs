//! Divides the tests that are not long into the short tier and the rest.

use crate::workspace::Workspace;

/// The tests of the short tier's packages that only `--all` runs, as nextest filtersets.
const SLOW: &[&str] = &[
    // Nearly all of these start a cluster, so the exceptions are listed.
    "package(=taskd) - test(/^(incident|cli|cli_serve|doctor::secure_port|services|written)::/)",
    // Simulations and large inputs, which compute for seconds.
    "package(=taskd-archive) & test(/^(tests::objects|query::tests::records)::/)",
    "package(=taskd-cli) & test(/^(batch|format_tests)::/)",
    "package(=taskd-coord) & test(/^log::tests::upkeep::/)",
    "package(=dispatcher) & test(/^core::tests::(hints|runs|simulation|stalls)::/)",
    "package(=dispatcher) & test(/^core::tests::workers::(full_log|workflows)::/)",
    "package(=dispatcher) & test(/^tests::(configure|faults|overlaps|overload|requeue|schedules|sweep)::/)",
    "package(=taskd-keeper) & binary(=released)",
    "package(=taskd-runs) & test(/^tests::upgrade_faults::/)",
    // These wait for real timeouts.
    "package(=taskd-addresses) & (binary(=announce) | binary(=netlink))",
    "package(=taskd-coord) & kind(test) & test(/^(late|names|unroutable)::/)",
    "package(=quorum) & kind(test) & test(/^(late|sweep)::/)",
    "package(=runner) & kind(test) & test(/^(adopt|failsafe|hung_disk|sweep)::/)",
];

/// A part of the tests that are not long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tier {
    /// The quick tests of every product crate and of both SDKs, and the outage replay.
    Short,
    /// The complement of the short tier.
    Rest,
    /// Both parts.
    All,
}

impl Tier {
    /// Returns the arguments of cargo that select the packages.
    pub(crate) fn packages(self, workspace: &Workspace) -> Vec<String> {
        match self {
            Self::Short => short_packages(workspace).map(|name| format!("--package={name}")).collect(),
            Self::Rest | Self::All => vec!["--workspace".to_owned()],
        }
    }

    /// Returns the nextest filterset that selects the tests.
    pub(super) fn filterset(self, workspace: &Workspace) -> String {
        let packages: Vec<_> = short_packages(workspace).map(|name| format!("package(={name})")).collect();
        let short = format!("({}) - ({})", packages.join(" | "), SLOW.join(") - ("));
        match self {
            Self::Short => short,
            Self::Rest => format!("not ({short})"),
            Self::All => "all()".to_owned(),
        }
    }
}

/// Returns the product's crates, and the compile-fail tests, which include the call that caused the outage.
fn short_packages(workspace: &Workspace) -> impl Iterator<Item = &str> {
    let product = workspace.root.join("crates");
    let packages = workspace.packages.iter().filter(move |package| package.folder.starts_with(&product));
    packages.map(|package| package.name.as_str()).chain(["compile-fail"])
}
