//! The scenario that leads from empty machines to a worker on a fourth one, which outlives a node.

use std::fs;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use super::operator::{Operator, eventually};
use super::{APPLICATION, INSTALL_THREE, THREE, worker_service};
use crate::guide::Step;
use crate::machines::Disk;

/// The application's machine, which has no node.
pub(super) const WORKER: u8 = 4;

/// The most commands that the reader may have to enter, including the installation of the SDK.
const COMMANDS_MAX: usize = 15;

const APP: &str = r#"
import os, time
from taskd_worker import App

app = App("shop")

@app.task
def await_file(path: str) -> str:
    open(path + ".started", "a").write("attempt\n")
    while not os.path.exists(path):
        time.sleep(0.1)
    return "found"
"#;

/// Submits a task for the file `NAME`, and writes its result to `NAME.result`.
const CLIENT: &str = "import shop, sys; result = shop.await_file.submit(sys.argv[1]).result(timeout=300); \
    open(sys.argv[1] + \".result\", \"w\").write(result)";

pub(super) fn connect(operator: &mut Operator, wheel: &Path) -> Result<()> {
    operator.follow(INSTALL_THREE, THREE)?;

    fs::write(operator.machines.file(WORKER, "root/shop.py"), APP)?;
    let name = wheel.file_name().context("the wheel's path has no file name")?;
    fs::copy(wheel, operator.machines.file(WORKER, "root").join(name))?;
    operator
        .run(WORKER, "apt-get install -y --no-install-recommends python3-venv && python3 -m venv .venv")?;
    operator.show(WORKER, ".venv/bin/pip install --no-index ./taskd_worker-*.whl")?;
    let steps = operator.read(APPLICATION, THREE)?;
    for step in &steps {
        if step.keeps_running {
            println!("n{WORKER} $ {}", step.script);
            start(operator, "worker", &step.script)?;
        } else {
            operator.step(step, step.repeats)?;
        }
    }
    let commands = count(&operator.read(INSTALL_THREE, THREE)?) + 1 + count(&steps);
    println!("{commands} commands led from empty machines to a worker; a loop counts as one");
    ensure!(commands <= COMMANDS_MAX, "the guides need more than {COMMANDS_MAX} commands");

    operator.healthy(THREE)?;
    submit(operator, "first")?;
    finish(operator, "first")?;
    submit(operator, "running")?;
    let worker = operator.invocations(&[WORKER], "worker")?;
    let leader = operator.healthy(THREE)?["leader"]["node"].take();
    let leader = THREE.iter().find(|number| leader == format!("n{number}")).context("no node leads")?;
    println!("== cut the power of the leader, n{leader}");
    operator.machines.cut_power(*leader)?;
    let cut = Instant::now();
    submit(operator, "later")?;
    println!("a new task started after {:.1} s", cut.elapsed().as_secs_f32());
    finish(operator, "later")?;
    finish(operator, "running")?;
    ensure!(operator.invocations(&[WORKER], "worker")? == worker, "the worker has exited");

    operator.machines.reboot(*leader, Disk::Kept)?;
    operator.healthy(THREE)?;
    check_machines(operator)?;
    operator.run(WORKER, "systemctl stop worker")?;
    worker_service::check(operator)
}

/// Runs the checklist's commands that need real machines. `tests/workers/test_recipes.py` runs the others.
fn check_machines(operator: &Operator) -> Result<()> {
    let checklist = operator.page("production-checklist.md")?;
    for command in ["sudo taskd cluster status --redundant", "sudo taskd doctor"] {
        ensure!(checklist.contains(&format!("`{command}`")), "the checklist lacks `{command}`");
        THREE.iter().try_for_each(|&number| eventually(|| operator.show(number, command)).map(drop))?;
    }
    Ok(())
}

/// Returns the number of command lines that the reader enters on all machines.
fn count(steps: &[Step]) -> usize {
    steps.iter().map(|step| step.machines.len() * step.script.lines().count()).sum()
}

/// Runs `script` as the unit `name`, in the application's directory and environment.
fn start(operator: &Operator, name: &str, script: &str) -> Result<()> {
    let file = format!("/root/{name}.sh");
    fs::write(operator.machines.file(WORKER, &file), format!(". .venv/bin/activate\n{script}\n"))?;
    operator.run(WORKER, &format!("systemd-run --unit {name} --same-dir bash {file}")).map(drop)
}

/// Submits a task from the application's machine, and waits until it is running.
fn submit(operator: &Operator, name: &str) -> Result<()> {
    let script = format!("TASKD_CONNECTION_FILE=~/shop.json python -c '{CLIENT}' /root/{name}");
    start(operator, &format!("worker-client-{name}"), &script)?;
    eventually(|| operator.run(WORKER, &format!("test -s {name}.started"))).map(drop)
}

/// Lets a task finish. It must have run once, and its client must receive the result.
fn finish(operator: &Operator, name: &str) -> Result<()> {
    operator.run(WORKER, &format!("touch {name}"))?;
    eventually(|| operator.run(WORKER, &format!("grep -x found {name}.result")))?;
    let attempts = operator.run(WORKER, &format!("wc -l <{name}.started"))?;
    ensure!(attempts == "1", "the task {name:?} had {attempts} attempts");
    Ok(())
}
