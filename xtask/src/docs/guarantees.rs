//! Every documented guarantee has a test that runs in CI.

use std::path::Path;

use super::{is_reference, quoted};

/// The pages whose section `Guarantees` lists guarantees.
const PAGES: [&str; 3] =
    ["docs/concepts/guarantees.md", "docs/concepts/workers.md", "docs/guides/embedding.md"];

const VERIFICATION: &str = "docs/internals/verification.md";

fn read(path: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)).unwrap()
}

/// Returns each bold phrase in a section, with the text up to the next such phrase or heading.
fn guarantees<'a>(page: &'a str, heading: &str) -> Vec<(&'a str, &'a str)> {
    let section = page.split("\n## ").find(|section| section.lines().next() == Some(heading)).unwrap();
    let parts: Vec<_> = section.split("**").skip(1).collect();
    assert!(!parts.is_empty(), "the section {heading:?} has no guarantees");
    let pairs = parts.chunks_exact(2);
    pairs.map(|pair| (pair[0].trim_end_matches(['.', ',']), pair[1].split("\n#").next().unwrap())).collect()
}

/// Returns true if `reference` names a Rust or Python test that is not marked as long.
fn runs_in_ci(reference: &str) -> bool {
    let Some((path, function)) = reference.split_once("::") else { return false };
    let source = read(path);
    let definition = ["fn", "def"].iter().find_map(|word| source.split_once(&format!("{word} {function}(")));
    let Some((before, _)) = definition else { return false };
    let attributes = before.rsplit("\n\n").next().unwrap();
    !(attributes.contains("#[ignore")
        || attributes.contains("@pytest.mark.long")
        || before.contains("pytestmark = pytest.mark.long"))
}

#[test]
fn every_guarantee_has_a_test_in_ci() {
    let verification = read(VERIFICATION);
    let listed = guarantees(&verification, "Guarantees and their tests");
    for (name, text) in &listed {
        assert!(
            quoted(text).filter(|word| is_reference(word)).any(runs_in_ci),
            "no test of {name:?} runs in CI"
        );
    }
    for page in PAGES {
        for (name, _) in guarantees(&read(page), "Guarantees") {
            let is_listed = listed.iter().any(|(listed, _)| *listed == name);
            assert!(is_listed, "{page} guarantees {name:?}; add it to {VERIFICATION} with its tests");
        }
    }
}

#[test]
fn long_tests_do_not_count() {
    for reference in [
        "crates/taskd/tests/it/sweep/mod.rs::while_it_hands_over",
        "tests/workers/test_faults.py::test_many_faults",
        "tests/workers/test_overload.py::test_failing_backlog_does_not_stop_the_cluster",
    ] {
        assert!(!runs_in_ci(reference), "{reference}");
    }
}
