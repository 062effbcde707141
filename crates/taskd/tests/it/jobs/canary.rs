//! `examples/pipelines/canary.toml`, on three nodes.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use harness::until;
use serde_json::json;

use super::access::Caller;
use super::runs::apply;
use crate::http::workers::token;
use crate::support::{Cluster, SOON, free_addresses, lines};

const CANARY: &str = include_str!("../../../../../examples/pipelines/canary.toml");

#[tokio::test(flavor = "multi_thread")]
async fn a_release_reaches_all_nodes_only_after_another_user_has_approved_it() {
    let dir = tempfile::tempdir().unwrap();
    let [access, deploy, calls] = ["access.toml", "deploy", "calls"].map(|name| dir.path().join(name));
    fs::write(&deploy, format!("#!/bin/sh\necho $1 $TASKD_NODE >>{calls:?}\n")).unwrap();
    fs::set_permissions(&deploy, fs::Permissions::from_mode(0o755)).unwrap();
    let (ada, bob, eve) = tokio::join!(
        token(&["ada", "--run", "release", "--approve", "release"]),
        token(&["bob", "--approve", "release"]),
        token(&["eve", "--run", "release"])
    );
    fs::write(&access, format!("operator = 'user:*'\n{}{}{}", ada.1, bob.1, eve.1)).unwrap();
    let address = free_addresses(1).remove(0);
    let cluster = Cluster::start_with(3, |config| {
        config.set_quoted("access.file", &access);
        if config.id == "n2" {
            config.set_quoted("http.listen", &address);
        }
    })
    .await;
    apply(&cluster, &CANARY.replace("\"deploy\"", &format!("{deploy:?}")).replace("10m", "100ms")).await;
    let [ada, bob, eve] = [&ada, &bob, &eve].map(|(token, _)| Caller { address: &address, token });

    for (reject, state, expected) in [
        (true, "failed", &["--revert n1"][..]),
        (false, "succeeded", &["--revert n1", "1.4.0 n1", "1.4.0 n2", "1.4.0 n3"]),
    ] {
        let run = ada.start("release", json!({ "params": { "version": "1.4.0" } })).await;
        let waiting = until("the run awaits its approval", SOON, async || {
            bob.get("/v1/jobs").await["jobs"][0]["awaiting_approval"].get(0).cloned()
        })
        .await;
        assert_eq!((&waiting["id"], &waiting["params"]["version"]), (&json!(run), &json!("1.4.0")));
        assert!(!eve.get("/v1/jobs").await.to_string().contains(&run));
        assert_eq!(lines(&calls), ["1.4.0 n1", "--check n1"]);

        let (signal, body) = (format!("PUT /v1/tasks/{run}/signals/ship"), json!({ "reject": reject }));
        if !reject {
            ada.text(&signal, &body, 403).await;
        }
        bob.text(&signal, &body, 200).await;
        assert_eq!(ada.wait(&run).await["tasks"][0]["state"], state);
        let mut later = lines(&calls).split_off(2);
        later.sort();
        assert_eq!(later, expected);
        fs::remove_file(&calls).unwrap();
    }
}
