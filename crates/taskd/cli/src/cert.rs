//! `taskd cert`: manages the cluster's CA and the bundles of nodes and clients, without contacting a node.

mod bundles;
mod directory;
mod files;
mod present;
mod show;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use certificates::{Authority, day};
use serde_json::json;

pub(super) use self::bundles::{client, nodes};
use self::directory::{CaDirectory, Issued};
pub(super) use self::show::show;
use super::args::CaArgs;
use super::failure::Failure;
use super::output::{self, Output, now_ms};
use crate::exit::Exit;

/// Returns the default path of the user's client bundle.
fn own_bundle() -> PathBuf {
    std::env::home_dir().unwrap_or_else(|| "/".into()).join(client::certificate::OWN)
}

/// The documented path of the local node's bundle.
const NODE: &str = "/etc/taskd/node.pem";

/// Creates, renews or retires the CA. Repeating a completed step has no effect.
pub(super) fn ca(output: Output, args: &CaArgs) -> Result<Exit, Failure> {
    let changes = args.renew || args.retire || args.new_password;
    let folder = CaDirectory::open(args.dir.path.as_deref(), !changes)?;
    let present = folder.authority()?;
    let issued = folder.issued()?;
    let mut gone = Vec::new();
    let (ca, changed, hint) = match present {
        None if changes => return Err(directory::no_authority(folder.path())),
        None if !issued.is_empty() => return Err(lost(folder.path())),
        None if args.dir.path.is_none() && Path::new(NODE).exists() => return Err(second()),
        None => {
            let hint = format!(
                "Back up this directory and keep it secret: anyone who can read it can impersonate a node.\n\
                        Next, create the node certificates: taskd cert node ID...{}",
                folder.flag
            );
            (Authority::new(now_ms()).map_err(|error| not_made(&error))?, true, hint)
        }
        Some(ca) if args.renew && ca.former().is_none() => {
            let next = ca.renewed(now_ms()).map_err(|error| not_made(&error))?;
            (next, true, first_round(&issued, &folder.flag))
        }
        Some(ca) if args.renew => (ca, false, first_round(&issued, &folder.flag)),
        Some(ca) if args.retire && ca.former().is_some() => {
            let staying: Vec<_>;
            (gone, staying) = issued.iter().partition(|one| needs_former(one, &ca));
            if !args.force && !gone.is_empty() {
                return Err(too_early(&gone, &folder.flag));
            }
            let hint = format!(
                "Each machine continues to trust the previous CA until its bundle is replaced.{}",
                commands(staying, &folder.flag)
            );
            (ca.retired(), true, hint)
        }
        Some(ca) if args.new_password => {
            let hint = format!(
                "If the cluster is running, first run this on one node:\n  \
                 taskd db protect --open --config /etc/taskd/taskd.toml{}\n\
                 After all nodes have restarted with their new bundles, run taskd db protect again without --open.",
                commands(issued.iter().filter(|one| one.is_node()), &folder.flag)
            );
            (ca.with_new_credentials().map_err(|error| not_made(&error))?, true, hint)
        }
        Some(ca) => (ca, false, String::new()),
    };
    if changed {
        folder.store(&ca)?;
    }
    gone.iter().try_for_each(|one| folder.remove_record(&one.name))?;
    report(output, &ca, folder.path(), changed)?;
    if !output.is_json() && !hint.is_empty() {
        output::eprint_line(&hint);
    }
    Ok(Exit::Ok)
}

/// Returns the error for creating a CA on a machine whose node already has a certificate from another CA.
fn second() -> Failure {
    let message = format!(
        "this machine already has a node certificate, {NODE}, and certificates from a second CA would not work \
         with it; run this command on the machine that has the existing CA (see taskd cert show {NODE}), or move \
         the file aside to create a new CA"
    );
    Failure::new(Exit::Failure, message)
}

fn report(output: Output, ca: &Authority, path: &Path, changed: bool) -> Result<(), Failure> {
    let own = ca.certificate();
    let json = || {
        json!({
            "ca": own.subject,
            "not_after_ms": own.not_after_ms,
            "former": ca.former().map(|former| &former.subject),
            "directory": path,
            "changed": changed,
        })
    };
    let text = || {
        let unchanged = if changed { "" } else { " (unchanged)" };
        let former = ca
            .former()
            .map(|former| format!("; the previous CA ({}) is trusted until retired", former.subject));
        let (former, path) = (former.unwrap_or_default(), path.display());
        format!("{path}: {}, expires {}{former}{unchanged}", own.subject, day(own.not_after_ms))
    };
    Ok(output.either(json, text)?)
}

/// Returns true if a certificate is unexpired and was not signed by the current CA.
fn needs_former(one: &Issued, ca: &Authority) -> bool {
    one.facts.not_after_ms > now_ms() && !one.facts.is_signed_by(ca.certificate())
}

fn too_early(left: &[&Issued], flag: &str) -> Failure {
    let names: Vec<_> = left.iter().map(|one| one.name.clone()).collect();
    Failure::new(
        Exit::Failure,
        format!(
            "cannot retire the previous CA: the new CA has not issued certificates for {}.{}\n\
             If these certificates are no longer needed, run: taskd cert ca --retire --force{flag}",
            text::and(&names),
            commands(left.iter().copied(), flag)
        ),
    )
}

fn first_round(issued: &[Issued], flag: &str) -> String {
    format!(
        "Old and new bundles remain compatible during the renewal.{}\nAfter all bundles are replaced, run: taskd cert ca --retire{flag}",
        commands(issued, flag)
    )
}

/// Returns the commands that reissue the bundles of `issued`, or an empty string if there are none.
fn commands<'a>(issued: impl IntoIterator<Item = &'a Issued>, flag: &str) -> String {
    let (nodes, clients): (Vec<_>, Vec<_>) = issued.into_iter().partition(|one| one.is_node());
    let mut lines = String::new();
    if !nodes.is_empty() {
        let ids: Vec<_> = nodes.iter().map(|one| &*one.name).collect();
        lines.push_str(&format!("\n  taskd cert node {}{flag}", ids.join(" ")));
    }
    for client in clients {
        lines.push_str(&format!("\n  taskd cert client {}{flag}", client.name));
    }
    if lines.is_empty() {
        lines
    } else {
        format!("\nReissue these bundles and copy each to its machine:{lines}")
    }
}

/// Returns the error for a directory that has issued certificates but no CA file.
fn lost(path: &Path) -> Failure {
    let path = path.display();
    Failure::new(
        Exit::Failure,
        format!(
            "{path}/ca.pem is missing, but the CA has issued certificates; restore the file from a backup, or remove \
             {path}/issued, run this command again, and replace all bundles at the same time"
        ),
    )
}

fn not_made(error: &dyn std::error::Error) -> Failure {
    Failure::new(Exit::Failure, text::with_causes(error))
}
