//! Programs that are written with Curator work on the keeper.

use std::process::Command;

#[test]
#[ignore = "long: starts ZooKeeper"]
fn curators_recipes_work() {
    if let Some(reason) = harness::curator_missing() {
        return harness::skip(&reason);
    }
    let output = Command::new(env!("CARGO_BIN_EXE_conformance"))
        .arg("curator")
        .output()
        .expect("the program can be started");
    let said =
        format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{said}");
    assert!(said.contains("27 of 27 recipes work"), "none is left out: {said}");
}
