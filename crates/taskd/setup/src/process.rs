//! Runs external commands.

use std::process::Output;
use std::time::Duration;

use tokio::process::Command;

use crate::Error;

/// Runs a command to completion, and returns its output even if it failed.
pub(crate) async fn output(command: &mut Command, timeout: Duration) -> Result<Output, Error> {
    command.env("LC_ALL", "C.UTF-8").kill_on_drop(true);
    match tokio::time::timeout(timeout, command.output()).await {
        Ok(output) => output.map_err(|error| failed(command, &error.to_string())),
        Err(_) => Err(failed(command, &format!("timed out after {}s", timeout.as_secs()))),
    }
}

/// Runs a command that must succeed.
pub(crate) async fn run(command: &mut Command, timeout: Duration) -> Result<(), Error> {
    let output = output(command, timeout).await?;
    check(command, &output)
}

/// Returns the command's error message if it failed.
pub(crate) fn check(command: &Command, output: &Output) -> Result<(), Error> {
    if output.status.success() {
        return Ok(());
    }
    let message = String::from_utf8_lossy(&output.stderr);
    Err(match message.trim() {
        "" => failed(command, &output.status.to_string()),
        message => failed(command, message),
    })
}

fn failed(command: &Command, reason: &str) -> Error {
    let command = command.as_std();
    let words = [command.get_program()].into_iter().chain(command.get_args());
    let line = words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ");
    Error::Failed(format!("`{line}` failed: {reason}"))
}
