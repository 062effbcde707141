//! Tasks in different states, and a schedule, that must survive a procedure.

use anyhow::{Result, ensure};
use serde_json::Value;

use super::operator::{Operator, eventually, items};

/// The submitted tasks. All commands go to n1.
#[derive(Debug)]
pub(super) struct Workload {
    /// Name of the schedule, and of the file in `/run` that lets the running tasks finish.
    name: &'static str,
    succeeded: String,
    delayed: String,
    /// IDs of the running tasks, each with the number of its machine.
    running: Vec<(String, u8)>,
}

impl Workload {
    /// Submits the tasks, and waits until one is running on each of the machines `nodes`.
    pub(super) fn submit(operator: &Operator, name: &'static str, nodes: &[u8]) -> Result<Self> {
        let submit = |arguments: &str| operator.run(1, &format!("taskd task submit {arguments}"));
        operator.run(1, &format!("taskd schedule add {name} --cron '0 0 29 2 *' -- true"))?;
        let (succeeded, delayed) = (submit("-- true")?, submit("--delay 24h -- true")?);
        reaches(operator, &succeeded, "succeeded")?;
        let mut running = Vec::new();
        for &number in nodes {
            // A preference, unlike a requirement, lets the task move when its node is gone.
            let id = submit(&format!(
                "--prefer node=n{number} -- sh -c 'until [ -e /run/{name} ]; do sleep 1; done'"
            ))?;
            let task = reaches(operator, &id, "running")?;
            ensure!(task["attempts"][0]["node"] == format!("n{number}"), "not placed on n{number}: {task:#}");
            running.push((id, number));
        }
        Ok(Self { name, succeeded, delayed, running })
    }

    /// Checks that nothing was lost, and lets the running tasks finish on `nodes`. Those that began on the machines `interrupted`
    /// must have needed a second attempt, and the others must not.
    pub(super) fn verify(&self, operator: &Operator, nodes: &[u8], interrupted: &[u8]) -> Result<()> {
        let schedules = operator.json(1, "taskd schedule list -o json")?;
        ensure!(
            items(&schedules["schedules"]).any(|one| one["name"] == self.name),
            "schedule lost: {schedules:#}"
        );
        reaches(operator, &self.delayed, "scheduled")?;
        for &number in nodes {
            operator.run(number, &format!("touch /run/{}", self.name))?;
        }
        let running =
            self.running.iter().map(|(id, number)| (id, 1 + u8::from(interrupted.contains(number))));
        for (id, attempts) in running.chain([(&self.succeeded, 1)]) {
            let task = reaches(operator, id, "succeeded")?;
            ensure!(task["attempt_count"] == attempts, "expected {attempts} attempts: {task:#}");
        }
        println!("the tasks and the schedule of {:?} survived", self.name);
        Ok(())
    }
}

fn reaches(operator: &Operator, id: &str, state: &str) -> Result<Value> {
    eventually(|| {
        let task = operator.json(1, &format!("taskd task show {id} -o json"))?;
        ensure!(task["state"] == state, "expected the state {state}: {task:#}");
        Ok(task)
    })
}
