//! Sets the counters in a stopped server's data to values that take months or years to reach.

use std::path::Path;
use std::time::Duration;

use keeper::state::{Edit, NodeKind, Txn, TxnBody};
use keeper::store::{Options, Store};
use keeper::wire::Acl;

use crate::zookeeper::{JAR, LOGGER, SMALL};

/// Time for compiling and running the Java program on a busy machine.
const JAVA_TIMEOUT: Duration = Duration::from_secs(120);

/// A counter of a znode, with its new value.
#[derive(Clone, Copy, Debug)]
pub enum Counter {
    /// The version of the data. On the keeper, setting it also clears the data.
    Version(i32),
    /// The number of children ever created, which determines `cversion` and sequence numbers. It can only be raised.
    Creations(i32),
}

pub(super) fn set_in_keeper(dir: &Path, counters: &[(&str, Counter)]) {
    let edits = counters.iter().flat_map(|&(path, counter)| match counter {
        Counter::Version(version) => vec![Edit::SetData { path: path.to_owned(), data: None, version }],
        Counter::Creations(parent_cversion) => {
            let (path, acl, kind) = (format!("{path}/temporary"), Acl::open().into(), NodeKind::Persistent);
            vec![
                Edit::Create { path: path.clone(), data: None, acl, kind, parent_cversion },
                Edit::Delete { path },
            ]
        }
    });
    let (mut store, _) = Store::open(dir, Options::default()).expect("the keeper's data is readable");
    let body = TxnBody::Edits(edits.collect());
    let txn = Txn { zxid: store.last_zxid() + 1, time_ms: 0, session: 0, cxid: 0, body };
    store.append(&[txn]).and_then(|()| store.close()).expect("the keeper's data is writable");
}

pub(super) async fn set_in_zookeeper(dir: &Path, counters: &[(&str, Counter)]) {
    let source = dir.join("SetCounters.java");
    std::fs::write(&source, include_str!("SetCounters.java")).expect("the directory is writable");
    let mut java = tokio::process::Command::new("java");
    // The snapshot must not contain a digest of the previous values.
    java.args(SMALL).args(["-Dzookeeper.digest.enabled=false", "-cp", &format!("{JAR}:{LOGGER}")]);
    java.arg(source).arg(dir).kill_on_drop(true);
    for &(path, counter) in counters {
        match counter {
            Counter::Version(value) => java.args([path, "version", &value.to_string()]),
            Counter::Creations(value) => java.args([path, "creations", &value.to_string()]),
        };
    }
    let output =
        tokio::time::timeout(JAVA_TIMEOUT, java.output()).await.expect("java exits").expect("java starts");
    assert!(
        output.status.success(),
        "cannot set the counters (requires a JDK): {}",
        String::from_utf8_lossy(&output.stderr)
    );
}
