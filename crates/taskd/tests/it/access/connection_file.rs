//! A token from its creation with a connection file to its installation.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::*;
use crate::http::ask_with;
use crate::support::run_at;

#[tokio::test]
async fn the_secret_of_a_connection_file_works_after_its_entry_is_installed() {
    if !crate::support::root_or_skip() {
        return;
    }
    let certificates = tempfile::tempdir().unwrap();
    let path = |name: &str| certificates.path().join(name).display().to_string();
    let cert = async |args: &[&str]| assert_eq!(crate::support::run(args).await.code, 0, "{args:?}");
    cert(&["cert", "ca", "--dir", &path("ca")]).await;
    cert(&["cert", "node", "n1", "--dir", &path("ca"), "--out", &path("")]).await;
    let http = free_addresses(1).remove(0);
    let (dir, address, _, node) = started(|config| {
        config.set_quoted("http.listen", &http);
        config.set_quoted("http.cert", path("n1.pem"));
        config.set_quoted("tls.cert", path("n1.pem"));
    })
    .await;
    let config = node.config_path().display().to_string();
    let token =
        async |args: &[&str]| run_at(&address, &[&["token"], args, &["--config", &config]].concat()).await;
    let file = path("shop.json");
    let new = ["new", "shop", "--submit", "shop.*", "--connection-file", &file];

    let unreachable = token(&new).await;
    assert!(unreachable.code == 1 && unreachable.stderr.contains("--https"), "{}", unreachable.stderr);
    let new = [&new[..], &["--url", "https://10.0.0.100:10680/"]].concat();
    let created = token(&new).await;
    let written = fs::read_to_string(&file).unwrap();
    let connection: Value = serde_json::from_str(&written).unwrap();
    let secret = connection["token"].as_str().unwrap();
    assert_eq!(connection["urls"], json!(["https://10.0.0.100:10680"]));
    assert_eq!(connection["server_name"], "node.taskd");
    assert_eq!(
        connection["ca"].as_str().unwrap().matches("-----BEGIN").count(),
        1,
        "only the CA certificate"
    );
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(!created.stdout.contains(secret) && !created.stderr.contains(secret));
    let next = path("shop.json.new");
    let rotate = ["new", "shop", "--rotate", "-o", "json", "--url", "https://a", "--connection-file", &next];
    let rotated = token(&rotate).await.json();
    assert!(rotated["entry"].is_string() && rotated["token"].is_null(), "{rotated}");
    assert_eq!(token(&new).await.code, 1, "the file is not overwritten");
    assert_eq!(fs::read_to_string(&file).unwrap(), written);
    assert!(fs::exists(&next).unwrap(), "a file with a similar name is not removed");

    let bearer = format!("Authorization: Bearer {secret}");
    let task = r#"{ "kind": "shop.charge", "worker": true }"#;
    let submit = async || ask_with(&http, "POST /v1/tasks", &[&bearer], task).await.status;
    assert_eq!(submit().await, 401);
    let rules = dir.path().join("access.toml");
    fs::set_permissions(&rules, fs::Permissions::from_mode(0o640)).unwrap();
    fs::write(path("shop.toml"), &created.stdout).unwrap();
    for _ in 0..2 {
        let installed = token(&["install", &path("shop.toml")]).await;
        assert!(installed.code == 0 && installed.stdout.contains("SIGHUP"), "{}", installed.stderr);
    }
    assert_eq!(fs::metadata(&rules).unwrap().permissions().mode() & 0o777, 0o640);
    node.signal(Signal::SIGHUP);
    until("the token can submit", SOON, async || (submit().await < 300).then_some(())).await;
}
