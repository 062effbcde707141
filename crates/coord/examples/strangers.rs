//! Checks which operations a client without credentials can perform on a cluster's data: `strangers HOSTS ROOT USER:PASSWORD`.
//!
//! Uses the credentials to list every ZooKeeper node at and below the root, then tries to read, modify, delete and create
//! children of each node without them. Prints the nodes on which an operation was permitted, and fails if there are any. Changes
//! no data: each write expects a version that no node has, and any node that is created is deleted again.

use std::collections::BTreeSet;
use std::error::Error;
use std::process::ExitCode;
use std::time::Duration;

use zookeeper_client::{Acls, Client, CreateMode, Error as Refusal};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// A version that no node has reached.
const NO_VERSION: i32 = i32::MAX;

fn main() -> Result<ExitCode> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [hosts, root, credentials] = &args[..] else {
        return Err("usage: strangers HOSTS ROOT USER:PASSWORD".into());
    };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let (tried, open) = runtime.block_on(look(hosts, root, credentials))?;
    // Sessions that are still being closed are not waited for.
    runtime.shutdown_background();
    for line in &open {
        println!("{line}");
    }
    println!("{tried} ZooKeeper nodes tried, {} open to a client without credentials", open.len());
    Ok(if open.is_empty() && tried > 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn look(hosts: &str, root: &str, credentials: &str) -> Result<(usize, BTreeSet<String>)> {
    let connector = || Client::connector().with_session_timeout(Duration::from_secs(10));
    let member = connector().with_auth("digest", credentials.as_bytes()).connect(hosts).await?;
    let stranger = connector().connect(hosts).await?;
    let (mut paths, mut tried, mut open) = (vec![root.to_owned()], 0, BTreeSet::new());
    while let Some(path) = paths.pop() {
        match member.list_children(&path).await {
            Ok(names) => paths.extend(names.into_iter().map(|name| format!("{path}/{name}"))),
            Err(Refusal::NoNode) => continue,
            Err(error) => return Err(format!("{path} cannot be listed with the credentials: {error}").into()),
        }
        tried += 1;
        let can: Vec<_> =
            attempts(&stranger, &path).await?.into_iter().filter(|(_, refused)| !refused).collect();
        if !can.is_empty() {
            let can: Vec<_> = can.into_iter().map(|(what, _)| what).collect();
            open.insert(format!("{path}: {}", can.join(", ")));
        }
    }
    Ok((tried, open))
}

/// Tries every operation on one node. Returns whether each was denied.
async fn attempts(stranger: &Client, path: &str) -> Result<Vec<(&'static str, bool)>> {
    let refused = |error: Option<Refusal>| match error {
        // A node that was deleted since it was listed is not exposed.
        Some(Refusal::NoAuth | Refusal::NoNode) => Ok(true),
        Some(error @ (Refusal::ConnectionLoss | Refusal::SessionExpired)) => Err(error),
        Some(_) | None => Ok(false),
    };
    let child = format!("{path}/stranger");
    let created = stranger.create(&child, b"", &CreateMode::Persistent.with_acls(Acls::anyone_all())).await;
    if created.is_ok() {
        stranger.delete(&child, None).await?;
    }
    Ok(vec![
        ("read", refused(stranger.get_data(path).await.err())?),
        ("list", refused(stranger.list_children(path).await.err())?),
        ("write", refused(stranger.set_data(path, b"", Some(NO_VERSION)).await.err())?),
        (
            "change its ACL",
            refused(stranger.set_acl(path, &Acls::anyone_all(), Some(NO_VERSION)).await.err())?,
        ),
        ("create below", refused(created.err())?),
        // The child does not exist, but the server checks the permission first.
        ("delete below", matches!(stranger.delete(&child, Some(NO_VERSION)).await, Err(Refusal::NoAuth))),
    ])
}
