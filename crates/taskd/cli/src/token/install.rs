//! `taskd token install`: adds a token to this node's access rules, and reloads them.

use std::fs::{self, File};
use std::io::{self, IsTerminal as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use access::{Caller, Grants, Role, Rules};
use atomic_file::AtomicFile;
use client::Client;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::entry::{Entry, Error};
use super::{BYTES_MAX, cannot, node_config, read, temporary};
use crate::args::InstallTokenArgs;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::{self, Output};
use crate::own_unit;

/// The time within which a running node has applied its new rules.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) async fn install(
    client: &Client,
    output: Output,
    args: &InstallTokenArgs,
) -> Result<Exit, Failure> {
    let entry = read_entry(args.file.as_deref())?;
    let Some(path) = node_config(args.config.as_deref())?.access.file else {
        let message = "the node has no access rules: set access.file, as guides/access-control.md describes";
        return Err(Failure::new(Exit::Failure, message));
    };
    let rules = store(&entry, &path, args.replace)?;
    // The unit need not belong to a node with another configuration file.
    let unit = own_unit::running().filter(|_| args.config.is_none());
    if let Some(unit) = unit {
        let reloaded = timeout(RELOAD_TIMEOUT, reload(client, unit, &rules)).await;
        reloaded.unwrap_or_else(|_| Err("it does not report the new rules".to_owned())).map_err(
            |reason| {
                let message =
                    format!("the token is in {}, but {unit} was not reloaded: {reason}", path.display());
                Failure::new(Exit::Failure, message).with_hint(&format!("see journalctl -u {unit}"))
            },
        )?;
    }
    let name = entry.name();
    let caller = Caller::Token(name.to_owned());
    let has_rights = rules.role(&caller) > Role::Denied || rules.grants(&caller) != Grants::default();
    if !has_rights && rules.proxy_of(&caller).is_none() {
        output::eprint_line(&format!(
            "taskd: warning: the token has no rights; assign a role to \"token:{name}\" in {}",
            path.display()
        ));
    }
    let next = match unit {
        Some(_) => " and reloaded the node",
        None => "; it takes effect when the node starts or receives SIGHUP",
    };
    output.finish(
        || serde_json::json!({ "name": name, "file": path, "reloaded": unit.is_some() }),
        || format!("installed token {name} in {}{next}", path.display()),
    )
}

fn read_entry(file: Option<&Path>) -> Result<Entry, Failure> {
    let text = match file.filter(|file| *file != Path::new("-")) {
        Some(file) => read(file)?,
        None if io::stdin().is_terminal() => {
            return Err(Failure::new(
                Exit::Usage,
                "name the file with the entry, or pass it on standard input",
            ));
        }
        // Opening `/dev/stdin` would fail for a socket, which is what SSH provides.
        None => io::read_to_string(io::Read::take(io::stdin(), BYTES_MAX as u64))
            .map_err(|error| Failure::new(Exit::Usage, format!("cannot read standard input: {error}")))?,
    };
    Entry::parse(text.trim_start_matches('\u{feff}'))
        .map_err(|error| Failure::new(Exit::Usage, error.to_string()))
}

/// Adds the entry to the file, which retains its owner and mode. Returns the new rules.
fn store(entry: &Entry, path: &Path, replace: bool) -> Result<Rules, Failure> {
    let path = &fs::canonicalize(path).map_err(cannot("read", path))?;
    // Concurrent commands would lose each other's tokens. The lock is on the directory, because the file is
    // replaced.
    let directory = path.parent().unwrap_or(Path::new("/"));
    let lock = File::open(directory).map_err(cannot("open", directory))?;
    lock.try_lock()
        .map_err(|error| cannot("lock", directory)(error.into()).with_hint("repeat this command"))?;
    let failed = |error: Error| Failure::new(Exit::Failure, format!("{}: {error}", path.display()));
    let old = read(path)?;
    let new = entry.merge(&old, replace).map_err(failed)?;
    let rules = Rules::parse(&new).map_err(|error| failed(Error::InvalidRules(error.to_string())))?;
    if new.len() > BYTES_MAX {
        return Err(failed(Error::InvalidRules(text::Unreadable::TooLarge(BYTES_MAX).to_string())));
    }
    if new != old {
        let former = fs::metadata(path).map_err(cannot("read", path))?;
        let temporary = temporary(path);
        let file = AtomicFile::new(path, &temporary).owner(former.uid(), former.gid());
        file.mode(former.mode() & 0o777).replace(new.as_bytes()).map_err(cannot("write", path))?;
    }
    Ok(rules)
}

/// Reloads the unit, and waits until its node reports `rules`.
async fn reload(client: &Client, unit: &str, rules: &Rules) -> Result<(), String> {
    let done = Command::new("systemctl").args(["reload", unit]).kill_on_drop(true).output().await;
    let done = done.map_err(|error| format!("cannot run systemctl: {error}"))?;
    let fingerprint = rules.fingerprint();
    let has_rules = async || {
        let status = client.status().await.map_err(|error| error.to_string())?;
        Ok::<_, String>(status.access.is_some_and(|access| access.rules == fingerprint))
    };
    // The node may have rejected only unrelated settings.
    if !done.status.success() && has_rules().await != Ok(true) {
        return Err(String::from_utf8_lossy(&done.stderr).trim().to_owned());
    }
    while !has_rules().await? {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
