//! The README and ARCHITECTURE.md quote a compile-fail test. The excerpts must match its source and its expected output.

const SOURCE: &str = include_str!("ui/stop_in_boot.rs");
const STDERR: &str = include_str!("ui/stop_in_boot.stderr");
const README: &str = include_str!("../../../README.md");
const ARCHITECTURE: &str = include_str!("../../../ARCHITECTURE.md");

/// Returns true if `page` shows a whole item of the source, and the next code block has lines of the error in their original order.
fn quotes_the_test(page: &str) -> bool {
    let blocks = page.split("\n```").skip(1).step_by(2).filter_map(|block| Some(block.split_once('\n')?.1));
    let mut blocks = blocks.skip_while(|block| !block.contains("Runner<Booting>"));
    let (Some(code), Some(error)) = (blocks.next(), blocks.next()) else { return false };
    let mut expected = STDERR.lines();
    SOURCE.split("\n\n").any(|item| item == code)
        && error.lines().next() == STDERR.lines().next()
        && error.lines().all(|line| expected.any(|expected| expected == line))
}

#[test]
fn the_excerpts_match_the_test() {
    for (name, page) in [("README.md", README), ("ARCHITECTURE.md", ARCHITECTURE)] {
        assert!(quotes_the_test(page), "{name} must quote these two files:\n{SOURCE}\n{STDERR}");
    }
}

#[test]
fn a_changed_or_missing_excerpt_is_detected() {
    for text in ["Runner<Booting>", "boot_gives_up", "error[E0277]", "is available only in"] {
        assert!(!quotes_the_test(&README.replace(text, "changed")), "{text}");
    }
}
