//! `taskd cluster update`: applies a changed server list, log budget, package or Java runtime.

use std::path::Path;
use std::time::Duration;

use super::action::Action;
use super::facts::{Facts, Observation};
use super::host::{Options, Service};
use super::phase::Command;
use super::plan::{Plan, Progress, Stage};
use super::servers::{self, Machine, Servers};
use super::survey::Survey;
use super::{Outcome, bundle, node, server};
use crate::Error;
use crate::node_file::BUNDLE;

/// Regenerates this machine's configuration for the servers `machines`, or for its current ones if the list is
/// empty. Restarts the services that are outdated. With `https`, the node serves HTTPS to other machines.
///
/// # Errors
/// A check or a step failed, or a wait timed out. The command can then be repeated.
pub async fn update(machines: Vec<Machine>, https: bool, options: Options) -> Result<Outcome, Error> {
    let servers = (!machines.is_empty()).then(|| Servers::try_from(machines)).transpose()?;
    Command::Update(Request { servers, https }).run(options).await
}

pub(super) struct Request {
    /// The new list. `None` retains the stored one.
    servers: Option<Servers>,
    https: bool,
}

pub(super) struct Observed {
    pub(super) https: bool,
    pub(super) facts: Facts,
    /// The servers of the new list.
    pub(super) survey: Survey,
    /// Whether this machine has its new address, if that changes.
    pub(super) address: Result<(), Error>,
}

impl Request {
    pub(super) async fn observe(&self) -> Result<Observed, Error> {
        let stored = Servers::require()?;
        let servers = self.servers.as_ref().unwrap_or(&stored);
        let mut facts = Facts::observe()?;
        if facts.server.service == Service::Current && server::has_outdated_runtime().await? {
            facts.server.service = Service::Stale;
        }
        let Change { own, moved } = check(&facts, servers)?;
        let address = match moved.filter(|_| moved == own) {
            Some(index) => servers.machines()[index].require_local().await,
            None => Ok(()),
        };
        let survey = Survey::take(servers, &bundle::tls(Path::new(BUNDLE))?).await;
        Ok(Observed { https: self.https, facts, survey, address })
    }
}

impl Observation for Observed {
    fn plan(&self, _: &Progress) -> Result<Plan, Error> {
        let Self { facts, survey, .. } = self;
        let servers = &survey.servers;
        let Change { own, moved } = check(facts, servers)?;
        let mut settings = facts.settings.clone();
        settings.set_servers(servers)?;
        match moved {
            Some(index) if moved == own => {
                self.address.clone()?;
                settings.set_address(&servers.machines()[index])?;
            }
            Some(index) if survey.responses[index].srvr.is_err() => {
                let state = survey.describe(index);
                return Err(Error::Failed(format!(
                    "{state}: check the address, and let that machine join first"
                )));
            }
            _ => {}
        }
        if self.https {
            settings.enable_https(None)?;
        }

        let mut plan = Plan::default();
        let step = plan.step(Stage::Configuration, "Writing the configuration");
        step.then(facts.store_settings(&settings)).then(facts.store_servers(servers));
        if let Some(own) = own {
            let files = facts.server.configure(servers, own, &settings)?;
            step.then(files.actions);
            let restart = facts.server.service.is_outdated(files.changes);
            let title =
                if restart { "Restarting ZooKeeper when the other servers form a quorum" } else { "" };
            let is_needed = restart && survey.has_quorum();
            plan.step(Stage::ServerStart, title)
                .require(if is_needed { survey.require_quorum_without(own) } else { Ok(()) }, Duration::MAX)
                .then(server::name_instruction(survey, own).map(Action::Note))
                .then([
                    Action::Start { unit: server::NAME, restart },
                    Action::AwaitServer { servers: servers.clone(), own, needs_quorum: true },
                ]);
        }
        let restart = facts.is_node_outdated(&settings);
        plan.step(Stage::NodeStart, if restart { "Restarting the node" } else { "" })
            .then([Action::Start { unit: node::NAME, restart }, Action::AwaitMember]);
        let silent = (0..servers.machines().len()).filter(|index| survey.responses[*index].srvr.is_err());
        plan.step(Stage::Report, "").then(silent.map(|index| {
            Action::Remind(format!(
                "{}; if it was replaced, repeat this command with the list in {} on the new machine",
                survey.describe(index),
                servers::FILE
            ))
        }));
        plan.summary = format!("{} uses the servers {servers}", facts.config.node.id);
        Ok(plan)
    }
}

/// The difference between the stored list and the new one.
struct Change {
    /// The index of this machine's server.
    own: Option<usize>,
    /// The index of the server whose address changes.
    moved: Option<usize>,
}

/// Checks that this machine may change to the list `servers`.
fn check(facts: &Facts, servers: &Servers) -> Result<Change, Error> {
    let stored = facts.require_servers()?;
    if facts.config.coordination.embedded || facts.is_node_blocked {
        let message = "this machine has not finished joining: repeat `taskd cluster init` or `join`";
        return Err(Error::Failed(message.to_owned()));
    }
    let name = &facts.config.node.id;
    let moved = moved(stored, servers)?;
    let own = stored.position(name);
    if servers.position(name) != own {
        return Err(Error::Usage(format!("{name} must keep its position in the current list: {stored}")));
    }
    Ok(Change { own, moved })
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
