//! Follows `systemd-worker.md` on the application's machine, and checks the reason for each setting.

use std::fs;

use anyhow::{Context, Result, ensure};

use super::Procedure;
use super::application::WORKER;
use super::operator::{Operator, eventually};

const PAGE: &str = "systemd-worker.md";
const INSTALL: Procedure = Procedure(PAGE, "Install the service");
const DEPLOY: Procedure = Procedure(PAGE, "Deploy new code");
const UNIT: &str = "/etc/systemd/system/shop-worker.service";

/// `hold` waits in a subprocess, which fails if systemd signals it.
const APP: &str = r#"
import subprocess
from taskd_worker import App

app = App("shop", edition="0.7", typed=False)
RELEASE = 1

@app.task
def release() -> int:
    return RELEASE

@app.task
def hold(name: str) -> int:
    script = 'echo $PPID >>"$0.started"; until test -e "$0"; do sleep 0.1; done'
    subprocess.run(["sh", "-c", script, name], check=True)
    return RELEASE
"#;

const PREPARE: &str = "useradd --system shop && install -d -o shop /srv/shop && \
    python3 -m venv /srv/shop/.venv && \
    /srv/shop/.venv/bin/pip install --no-index ./taskd_worker-*.whl";

pub(super) fn check(operator: &Operator) -> Result<()> {
    let run = |command: &str| operator.run(WORKER, command);
    run(PREPARE)?;
    fs::write(operator.machines.file(WORKER, "srv/shop/shop.py"), APP)?;
    let page = operator.page(PAGE)?;
    let unit = page.split("```").find_map(|block| block.strip_prefix("ini\n")).context("no unit")?;
    fs::write(operator.machines.file(WORKER, UNIT), unit)?;
    let warnings = run(&format!("systemd-analyze verify {UNIT} 2>&1"))?;
    ensure!(warnings.is_empty(), "{warnings}");
    operator.follow(INSTALL, &[WORKER])?;
    runs_release(operator, "1")?;
    ensure!(!operator.succeeds(WORKER, "runuser -u shop cat /etc/shop/shop.json")?, "the token is readable");

    println!("== a reload lets a task finish with the old code");
    let id = hold(operator, "reloaded")?;
    run("sed -i 's/RELEASE = 1/RELEASE = 20/' /srv/shop/shop.py")?;
    operator.follow(DEPLOY, &[WORKER])?;
    runs_release(operator, "20")?;
    finish(operator, "reloaded", &id, "1", "1")?;

    println!("== a reload and a start fail if the app cannot be imported");
    run("cp /srv/shop/shop.py shop.py.good && echo 'import a_typo' >>/srv/shop/shop.py")?;
    ensure!(!operator.succeeds(WORKER, "systemctl reload shop-worker")?, "the reload has succeeded");
    run("systemctl is-active shop-worker")?;
    ensure!(!operator.succeeds(WORKER, "systemctl restart shop-worker")?, "the start has succeeded");
    run("cp shop.py.good /srv/shop/shop.py && systemctl restart shop-worker")?;

    println!("== a stop waits for a task and its subprocess");
    let id = hold(operator, "stopped")?;
    run("systemctl stop --no-block shop-worker")?;
    eventually(|| operator.run(1, "taskd worker list -o json | grep '\"draining\"'"))?;
    finish(operator, "stopped", &id, "20", "1")?;
    stopped_cleanly(operator)?;

    println!("== a task that outlasts the shutdown runs again, although it has no retries");
    run("systemctl start shop-worker")?;
    let id = hold(operator, "returned")?;
    run("systemctl stop shop-worker")?;
    stopped_cleanly(operator)?;
    run("systemctl start shop-worker")?;
    finish(operator, "returned", &id, "20", "2")?;

    println!("== a killed worker returns");
    let before = operator.invocations(&[WORKER], "shop-worker")?;
    run("systemctl kill --kill-whom=main --signal=KILL shop-worker")?;
    eventually(|| {
        ensure!(operator.invocations(&[WORKER], "shop-worker")? != before, "the worker has not restarted");
        Ok(())
    })?;
    runs_release(operator, "20")
}

/// Returns the value of a Python expression that uses the application's client.
fn evaluate(operator: &Operator, expression: &str) -> Result<String> {
    let python = "cd /srv/shop && TASKD_CONNECTION_FILE=~/shop.json .venv/bin/python -B";
    operator.run(WORKER, &format!("{python} -c \"from shop import *; print({expression})\""))
}

fn runs_release(operator: &Operator, expected: &str) -> Result<()> {
    eventually(|| {
        let release = evaluate(operator, "release.submit().result(timeout=20)")?;
        ensure!(release == expected, "expected release {expected}, found {release}");
        Ok(())
    })
}

/// Submits a task that waits for the file `name`, and returns its ID once it is running.
fn hold(operator: &Operator, name: &str) -> Result<String> {
    let id = evaluate(operator, &format!("hold.submit('{name}').id"))?;
    eventually(|| operator.run(WORKER, &format!("test -s /srv/shop/{name}.started")))?;
    Ok(id)
}

/// Lets a task finish, and checks the release that ran it and the number of its attempts.
fn finish(operator: &Operator, name: &str, id: &str, release: &str, attempts: &str) -> Result<()> {
    operator.run(WORKER, &format!("touch /srv/shop/{name}"))?;
    let result = evaluate(operator, &format!("hold.handle('{id}').result(timeout=120)"))?;
    let started = operator.run(WORKER, &format!("wc -l </srv/shop/{name}.started"))?;
    ensure!(result == release && started == attempts, "{name}: release {result}, {started} attempts");
    Ok(())
}

/// Waits until the unit is inactive. It would be `failed` if systemd had killed the worker.
fn stopped_cleanly(operator: &Operator) -> Result<()> {
    eventually(|| operator.run(WORKER, "systemctl show -P ActiveState shop-worker | grep -x inactive"))?;
    Ok(())
}
