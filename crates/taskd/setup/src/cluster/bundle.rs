//! Issues and installs node bundles.

use std::path::Path;

use certificates::{Authority, Bundle, node_name, read_credentials};
use proto::NodeId;
use tls::Tls;

use super::host::{COMMAND_TIMEOUT, Host, START_OVER};
use crate::node_file::BUNDLE;
use crate::{Error, files, process};

const CA_FILE: &str = "/etc/taskd/ca/ca.pem";

/// The directory in which `taskd cert` records the certificates that it has issued.
const ISSUED: &str = "/etc/taskd/ca/issued";

/// The private directory to which `taskd cert node` writes a bundle for this process.
const OUTGOING: &str = "/etc/taskd/ca/outgoing";

/// Creates the CA unless it exists.
pub(super) async fn create_ca(host: &Host) -> Result<(), Error> {
    process::run(&mut host.taskd(&["cert", "ca"])?, COMMAND_TIMEOUT).await
}

/// Fails unless this machine has the CA, with the ZooKeeper password that its node uses.
pub(super) fn require_ca() -> Result<(), Error> {
    let Some(ca) = files::read(Path::new(CA_FILE))? else {
        let message = "this machine does not have the CA: run this command on the machine that has /etc/taskd/ca, \
             or restore that directory from a backup";
        return Err(Error::Failed(message.to_owned()));
    };
    let ca = Authority::read(ca.as_bytes()).map_err(|error| Error::Failed(format!("{CA_FILE}: {error}")))?;
    let own = files::read_existing(Path::new(BUNDLE))?;
    if ca.credentials() == read_credentials(own.as_bytes()).as_deref() {
        return Ok(());
    }
    Err(Error::Failed(format!(
        "{CA_FILE} and {BUNDLE} contain different ZooKeeper passwords: restore the current CA, or first complete \
         the change of the password"
    )))
}

/// Returns true if the CA has issued a certificate for `name`.
pub(super) fn is_issued(name: &NodeId) -> bool {
    ["pem", "replaced"].iter().any(|suffix| Path::new(&format!("{ISSUED}/{name}.{suffix}")).exists())
}

/// Records that a node was replaced, so that a renewal of the CA does not require a new bundle for it.
pub(super) fn mark_replaced(name: &NodeId) -> Result<(), Error> {
    let record = Path::new(ISSUED).join(format!("{name}.pem"));
    let renamed = std::fs::rename(&record, record.with_extension("replaced"));
    atomic_file::if_exists(renamed).map(drop).map_err(files::cannot("rename", &record))
}

/// Issues a new bundle for the node `name`.
pub(super) async fn issue(host: &Host, name: &NodeId) -> Result<String, Error> {
    let path = Path::new(OUTGOING).join(format!("{name}.pem"));
    files::remove(&path)?;
    let mut command = host.taskd(&["cert", "node", "--out", OUTGOING, "--", name.as_str()])?;
    process::run(&mut command, COMMAND_TIMEOUT).await?;
    let bundle = files::read_existing(&path)?;
    files::remove(&path)?;
    Ok(bundle)
}

/// Returns the bundle that the node `name` should use: `offered`, unless the installed one is at least as new.
///
/// # Errors
/// The installed bundle belongs to another node or cluster.
pub(super) fn newest(name: &NodeId, installed: Option<String>, offered: &str) -> Result<String, Error> {
    let new = Bundle::read(offered.as_bytes()).map_err(Error::of)?;
    let Some(installed) = installed else { return Ok(offered.to_owned()) };
    let old =
        Bundle::read(installed.as_bytes()).map_err(|error| Error::Failed(format!("{BUNDLE}: {error}")))?;
    // The CA and the password change independently.
    let password = read_credentials(offered.as_bytes());
    let is_same_cluster = old.trusted.iter().any(|ca| new.trusted.contains(ca))
        || (password.is_some() && password == read_credentials(installed.as_bytes()));
    let hint = format!("If this machine has never joined that cluster, move the file aside. {START_OVER}");
    if !is_same_cluster {
        return Err(Error::Failed(format!("{BUNDLE} belongs to another cluster. {hint}")));
    }
    if !old.own().is_some_and(|own| own.has_name(&node_name(name.as_str()))) {
        return Err(Error::Failed(format!("{BUNDLE} belongs to a node other than {name}. {hint}")));
    }
    let issued = |bundle: &Bundle| bundle.own().map(|own| own.not_before_ms);
    Ok(if issued(&new) > issued(&old) { offered.to_owned() } else { installed })
}

pub(super) fn install(bundle: &str) -> Result<(), Error> {
    files::write_secret(Path::new(BUNDLE), bundle, None)
}

/// Loads a bundle for connections to other machines.
pub(super) fn tls(path: &Path) -> Result<Tls, Error> {
    let credentials = tls::Files::bundle(path).load(tls::NODE_NAME).map_err(Error::of)?;
    credentials.check_dates().map_err(Error::of)?;
    Ok(Tls::new(credentials))
}

#[cfg(test)]
mod tests {
    use certificates::Participant;

    use super::*;

    #[test]
    fn an_old_join_file_replaces_neither_a_renewed_bundle_nor_a_foreign_one() {
        const NOW_MS: u64 = 1_800_000_000_000;
        let issue = |ca: &Authority, name: &str, at_ms| {
            ca.issue(&Participant::Node(name.parse().unwrap()), 9, at_ms).unwrap().bundle
        };
        let ca = Authority::new(NOW_MS).unwrap();
        let first = issue(&ca, "n2", NOW_MS);
        let renewed = issue(&ca.renewed(NOW_MS).unwrap().retired(), "n2", NOW_MS + 5_000);
        let choose = |installed: &str, offered: &str| {
            newest(&"n2".parse().unwrap(), Some(installed.to_owned()), offered)
        };
        assert_eq!(choose(&renewed, &first).unwrap(), renewed);
        assert_eq!(choose(&first, &renewed).unwrap(), renewed);
        assert!(choose(&issue(&ca, "n3", NOW_MS), &first).is_err());
        assert!(choose(&issue(&Authority::new(NOW_MS).unwrap(), "n2", NOW_MS), &first).is_err());
    }
}
