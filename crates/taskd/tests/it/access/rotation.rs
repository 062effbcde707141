//! A token with two secrets.

use std::fs;
use std::time::{Duration, SystemTime};

use nix::sys::signal::Signal;
use serde_json::Value;

use super::*;
use crate::http::ask_with;
use crate::support::{run, run_at};

#[tokio::test]
async fn both_secrets_act_as_one_caller_and_their_use_and_expiry_are_reported() {
    if !crate::support::root_or_skip() {
        return;
    }
    let new_secret = async || run(&["token", "new", "shop", "-o", "json"]).await.json();
    let (old, new) = (new_secret().await, new_secret().await);
    let http = free_addresses(1).remove(0);
    let (dir, address, _, node) = started(|config| config.set_quoted("http.listen", &http)).await;
    let reload = |secrets: String| {
        let rules =
            format!("operator = ['user:root']\n[token.shop]\nsubmit = ['shop.*']\nsha256 = {secrets}");
        fs::write(dir.path().join("access.toml"), rules).unwrap();
        node.signal(Signal::SIGHUP);
    };
    let submit = async |secret: &Value| {
        let bearer = format!("Authorization: Bearer {}", secret["token"].as_str().unwrap());
        let task =
            r#"{ "kind": "shop.charge", "worker": true, "payload": "[7]", "idempotency_key": "order-7" }"#;
        ask_with(&http, "POST /v1/tasks", &[&bearer], task).await
    };
    let list = async || run_at(&address, &["token", "list", "-o", "json"]).await.json()["secrets"].take();

    let tomorrow = humantime::format_rfc3339(SystemTime::now() + Duration::from_secs(86_400)).to_string();
    reload(format!("[{{ value = {}, expires = '{}' }}, {}]", old["sha256"], &tomorrow[..10], new["sha256"]));
    until("the rules are reloaded", SOON, async || list().await.get(1).map(drop)).await;
    let first = submit(&old).await.json();
    let used = list().await;
    let used: Vec<_> = used.as_array().unwrap().iter().filter(|it| !it["used_ms"].is_null()).collect();
    assert!(used.len() == 1 && old["sha256"].as_str().unwrap().starts_with(used[0]["id"].as_str().unwrap()));
    assert!(run_at(&address, &["doctor", "-o", "json"]).await.stdout.contains("token-expires"));
    let metric = r#"taskd_token_expiry_timestamp_seconds{token="shop"}"#;
    until(metric, SOON, async || {
        ask_with(&http, "GET /metrics", &[], "").await.body.contains(metric).then_some(())
    })
    .await;
    assert!(first["id"].is_string() && submit(&new).await.json()["id"] == first["id"], "{first}");

    reload(new["sha256"].to_string());
    until("the old secret is rejected", SOON, async || (submit(&old).await.status == 401).then_some(()))
        .await;
    assert_eq!(submit(&new).await.json()["id"], first["id"]);
    assert!(!run_at(&address, &["doctor", "-o", "json"]).await.stdout.contains("token-expires"));
}
