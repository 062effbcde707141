//! Runs the program, compiled with the current library.

use std::process::Command;

#[test]
fn all_is_as_it_was() {
    let run = Command::new(env!("CARGO_BIN_EXE_written-for-5")).output().unwrap();
    let (out, err) = (String::from_utf8_lossy(&run.stdout), String::from_utf8_lossy(&run.stderr));
    assert!(
        run.status.success() && out.ends_with("all as it was\n"),
        "\npromise 1 (what was written for release 5 keeps working): a program for the library does not: {out}{err}"
    );
}
