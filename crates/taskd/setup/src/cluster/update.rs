//! `taskd cluster update`: applies a changed server list, log budget or ZooKeeper package on this machine.

use std::path::Path;

use super::host::{Host, Options};
use super::servers::{Machine, Servers};
use super::settings::{self, Settings};
use super::survey::Survey;
use super::{Outcome, bundle, migration, node, server};
use crate::Error;
use crate::node_file::BUNDLE;

/// Regenerates this machine's configuration for the servers `machines`, or for its current ones if the list is
/// empty. Restarts the services that are outdated.
///
/// # Errors
/// A check or a step failed, or a wait timed out. The command can then be repeated.
pub async fn update(machines: Vec<Machine>, options: Options) -> Result<Outcome, Error> {
    let given = (!machines.is_empty()).then(|| Servers::try_from(machines)).transpose()?;
    let host = Host::lock(options).await?;
    let stored = Servers::require()?;
    let servers = given.unwrap_or_else(|| stored.clone());
    let current = settings::current()?;
    if current.coordination.embedded || migration::has_begun() {
        let message = "this machine has not finished joining: repeat `taskd cluster init` or `join`";
        return Err(Error::Failed(message.to_owned()));
    }
    let name = &current.node.id;
    let moved = moved(&stored, &servers)?;
    let own = stored.position(name);
    if servers.position(name) != own {
        return Err(Error::Usage(format!("{name} must keep its position in the current list: {stored}")));
    }
    let tls = bundle::tls(Path::new(BUNDLE))?;
    let mut settings = Settings::read()?;
    settings.set_servers(&servers)?;
    match moved {
        Some(index) if Some(index) == own => {
            let me = &servers.machines()[index];
            me.require_local().await?;
            settings.set_address(me)?;
        }
        Some(index) => {
            let survey = Survey::take(&servers, &tls).await;
            if survey.responses[index].srvr.is_err() {
                let state = survey.describe(index);
                return Err(Error::Failed(format!(
                    "{state}: check the address, and let that machine join first"
                )));
            }
        }
        None => {}
    }
    let config = settings.validate()?;

    host.step("Writing the configuration");
    settings.store()?;
    servers.store()?;
    if let Some(own) = own {
        server::configure(&servers, own, &config).await?;
        let restart = server::is_stale();
        if restart {
            host.step("Restarting ZooKeeper when the other servers form a quorum");
            host.wait(async || may_restart(&Survey::take(&servers, &tls).await, own)).await?;
        }
        host.start(server::NAME, restart).await?;
        host.wait(async || Survey::take(&servers, &tls).await.require_serving(own)).await?;
    }
    let restart = node::is_stale();
    if restart {
        host.step("Restarting the node");
    }
    host.start(node::NAME, restart).await?;
    node::await_member(&host, &config).await?;
    let survey = Survey::take(&servers, &tls).await;
    let silent = (0..servers.machines().len()).filter(|index| survey.responses[*index].srvr.is_err());
    let next = silent.map(|index| {
        format!(
            "{}; if it was replaced, repeat this command with the list in {} on the new machine",
            survey.describe(index),
            super::servers::FILE
        )
    });
    Ok(Outcome {
        summary: format!("{name} uses the servers {servers}"),
        files: Vec::new(),
        next: next.collect(),
    })
}

/// Returns the index of the server whose address changes. At most one may change.
fn moved(stored: &Servers, wanted: &Servers) -> Result<Option<usize>, Error> {
    let old = stored.members().hosts();
    let new = wanted.members().hosts();
    let mut changed = (0..old.len()).filter(|index| old.get(*index) != new.get(*index));
    let first = changed.next();
    if old.len() == new.len() && changed.next().is_none() {
        return Ok(first);
    }
    Err(Error::Usage(format!(
        "only one address can change at a time, and each server must keep its position. The current list is: {stored}"
    )))
}

/// Fails if the quorum may depend on the server at `own`.
fn may_restart(survey: &Survey<'_>, own: usize) -> Result<(), Error> {
    if survey.has_quorum() { survey.require_quorum_without(own) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_address_changes_at_a_time() {
        let moved = |list: &str| moved(&"a=x b=y c=z".parse().unwrap(), &list.parse().unwrap()).ok();
        assert_eq!(moved("a=x b=y d=z"), Some(None));
        assert_eq!(moved("d=w b=y c=z"), Some(Some(0)));
        for list in ["b=y a=x c=z", "a=x d=v e=w", "b=y c=z d=w", "a=x b=y c=z d=v e=w"] {
            assert_eq!(moved(list), None, "{list}");
        }
    }
}
