//! Submits tasks continuously during a procedure, and checks that no acknowledged task is lost.

use anyhow::{Context, Result, ensure};

use super::operator::{Operator, eventually};

/// The file that receives the ID of each acknowledged task.
const IDS: &str = "/run/acknowledged";

/// Runs `procedure` while the machine `number` submits tasks. Every acknowledged task must then succeed.
pub(super) fn with_submissions(
    operator: &mut Operator,
    number: u8,
    procedure: impl FnOnce(&mut Operator) -> Result<()>,
) -> Result<()> {
    let submit = format!("while sleep 0.3; do taskd task submit --submit-timeout 2s -- true >>{IDS}; done");
    operator.run(number, &format!(": >{IDS}; systemd-run --collect --unit submitter sh -c '{submit}'"))?;
    next_acknowledgment(operator, number)?;
    procedure(operator)?;
    let count = next_acknowledgment(operator, number)?;
    operator.run(number, "systemctl stop submitter")?;
    operator
        .run(number, &format!("xargs --max-args 100 taskd task wait --timeout 150s <{IDS}"))
        .context("an acknowledged task was lost or did not succeed")?;
    println!("all {count} acknowledged tasks succeeded");
    Ok(())
}

/// Waits until another task is acknowledged, and returns the total.
fn next_acknowledgment(operator: &Operator, number: u8) -> Result<usize> {
    let count = || anyhow::Ok(operator.run(number, &format!("wc -l <{IDS}"))?.parse::<usize>()?);
    let before = count()?;
    eventually(|| {
        let now = count()?;
        ensure!(now > before, "n{number} acknowledges no task");
        Ok(now)
    })
}
