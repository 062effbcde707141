//! Approvals and the `approve` grant.

use harness::until;
use serde_json::{Value, json};

use super::access::Caller;
use super::row;
use crate::http::workers::token;
use crate::support::{Cluster, SOON, free_addresses};

const JOBS: &str = "[job.release]
params.version = 'v0'
defaults = { retries = 1 }
step.settle = { sleep = '10ms' }
step.approve = { signal = 'go', signal_timeout = '1d', self_approval = false, after = ['settle'] }
step.ship = { command = ['echo', '--', '{steps.approve.ticket}'] }
[job.other]
step.approve = { signal = 'go' }
";

/// Waits until the last step of a run that has a task waits for a signal, and returns that task.
async fn open_gate(caller: Caller<'_>, run: &str) -> Value {
    until("the gate opens", SOON, async || {
        let run = caller.get(&format!("/v1/runs/{run}")).await;
        let mut tasks = run["steps"].as_array().unwrap().iter().map(|step| &step["tasks"][0]);
        tasks.find(|task| task["gate"]["signal"] == "go").cloned()
    })
    .await
}

#[tokio::test]
async fn an_approver_finds_views_and_approves_the_runs_of_others_and_can_do_nothing_else() {
    let dir = tempfile::tempdir().unwrap();
    let (access, jobs) = (dir.path().join("access.toml"), dir.path().join("jobs.toml"));
    let (ada, bob, eve) = tokio::join!(
        token(&["ada", "--run", "*", "--approve", "release"]),
        token(&["bob", "--approve", "release"]),
        token(&["eve", "--submit", "shop.*"])
    );
    let rules = format!("operator = 'user:*'\nreader = 'token:eve'\n{}{}{}", ada.1, bob.1, eve.1);
    std::fs::write(&access, rules).unwrap();
    std::fs::write(&jobs, JOBS).unwrap();
    let address = free_addresses(1).remove(0);
    let cluster = Cluster::start_with(1, |config| {
        config.set_quoted("http.listen", &address);
        config.set_quoted("access.file", &access);
    })
    .await;
    let applied = cluster.cli(&["config", "apply", jobs.to_str().unwrap()]).await;
    assert_eq!(applied.code, 0, "{applied:?}");
    let [ada, bob, eve] = [&ada, &bob, &eve].map(|(token, _)| Caller { address: &address, token });
    until("the jobs exist", SOON, async || ada.get("/v1/jobs").await["jobs"].get(1).map(drop)).await;

    let run = ada.start("release", json!({ "params": { "version": "v7" } })).await;
    let other = ada.start("other", json!({})).await;
    for (caller, may_signal) in [(ada, Value::Null), (bob, json!(true)), (eve, Value::Null)] {
        assert_eq!(open_gate(caller, &run).await["may_signal"], may_signal);
    }
    let listed = bob.get("/v1/jobs").await.to_string();
    assert!(listed.contains(&run) && !listed.contains(&other), "{listed}");
    let listed = bob.get("/v1/tasks?job=release").await;
    assert_eq!(listed["tasks"][0]["progress"]["message"], "1 of 3 steps; waiting for signal go");
    assert_eq!(bob.get(&format!("/v1/runs/{run}")).await["params"]["version"], "v7");

    let (signal, body) =
        (|id: &str| format!("PUT /v1/tasks/{id}/signals/go"), json!({ "value": { "ticket": 7 } }));
    for (caller, request, status) in [
        (ada, signal(&run), 403),
        (ada, signal(&other), 403),
        (eve, signal(&run), 403),
        (bob, signal(&other), 404),
        (bob, format!("POST /v1/tasks/{run}/cancel"), 403),
        (bob, "POST /v1/jobs/release/runs".to_owned(), 403),
        (bob, format!("PUT /v1/tasks/{run}/signals/stop"), 409),
    ] {
        caller.text(&request, &json!({}), status).await;
    }
    bob.text(&signal(&run), &json!({ "value": "x".repeat(4_096) }), 400).await;
    let gate = open_gate(bob, &run).await["id"].as_str().unwrap().to_owned();
    let receipt = bob.text(&signal(&gate), &body, 200).await;
    assert_eq!(ada.wait(&run).await["tasks"][0]["state"], "succeeded");
    assert_eq!(bob.text(&signal(&run), &body, 200).await, receipt);
    let ship =
        bob.get(&format!("/v1/runs/{run}")).await["steps"][2]["tasks"][0]["id"].as_str().unwrap().to_owned();
    let output = format!("GET /v1/tasks/{ship}/output");
    assert_eq!(ada.text(&output, &Value::Null, 200).await, "-- 7\n");
    bob.text(&output, &Value::Null, 403).await;
    let status = cluster.cli(&["job", "status", &run]).await.stdout;
    assert!(row(&status, "approve").ends_with(&["sent", "by", "token:bob"]), "{status}");

    open_gate(ada, &other).await;
    assert_eq!(row(&cluster.cli(&["job", "status", &other]).await.stdout, "approve")[1], "waiting");
    let rejected = cluster.cli(&["task", "signal", &other[..8], "go", "--reject"]).await;
    assert!(rejected.stdout.contains("signal go rejected"), "{rejected:?}");
    assert_eq!(ada.wait(&other).await["tasks"][0]["state"], "failed");
    until("the rejection is audited", SOON, async || {
        cluster.cli(&["audit"]).await.stdout.contains("reject go").then_some(())
    })
    .await;
}

#[tokio::test]
async fn invalid_gates_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("jobs.toml");
    let steps = [
        ("sleep = '1s', command = ['true']", "command: not available in a step with sleep or signal"),
        ("sleep = '1s', signal = 'a'", "sleep: cannot be combined with signal"),
        ("signal = 'a'", "signal: another step waits for this signal"),
        ("signal = 'a b'", "signal: invalid signal name"),
        ("sleep = '1s', for_each = [1]", "for_each: a step that only waits cannot fan out"),
        ("command = ['true'], signal_timeout = '1s'", "signal_timeout: requires signal"),
        ("command = ['true'], undoes = 's0'", "undoes: a step that only waits has nothing to undo"),
    ];
    let lines = steps.iter().enumerate().map(|(index, (keys, _))| format!("step.s{index} = {{ {keys} }}\n"));
    std::fs::write(&file, format!("[job.j]\n{}", lines.collect::<String>())).unwrap();
    let checked = crate::support::run(&["config", "check", file.to_str().unwrap()]).await;
    for (index, (_, message)) in steps.iter().enumerate() {
        assert!(checked.stderr.contains(&format!("s{index}.{message}")), "{message}: {checked:?}");
    }
}
