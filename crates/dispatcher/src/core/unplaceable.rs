//! Tasks that no node of the cluster would run, because of the user or the abilities that their commands ask for. They fail soon
//! after their submission.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::api::ApiError;
use proto::placing::Placing;
use proto::task::{TaskSpec, TaskState};
use proto::{NodeId, TaskId, level};

use super::Core;
use crate::effect::Now;
use crate::fleet::Runner;
use crate::users::asks_for_abilities;

/// Time for which a task waits although no node can run it, because a suitable node may just be joining the cluster.
const JOINING: Duration = Duration::from_secs(2);

/// Upper bound on the number of tasks that are checked at once for whether any node can run them.
const LOOKED_AT_MAX: usize = 1_024;

/// Maximum length of the explanation why no node can run a task, in bytes.
const NOTE_BYTES_MAX: usize = 500;

impl Core {
    /// Checks whether a command may ask for abilities of its node, such as limits on its memory.
    ///
    /// # Errors
    /// Not all members of the cluster support this, so the task could come to a node that refuses it.
    pub(super) fn check_abilities(&self, spec: &TaskSpec) -> Result<(), ApiError> {
        if !asks_for_abilities(spec) {
            return Ok(());
        }
        self.require(level::ABILITIES, level::ABILITIES_ARE)
    }

    /// Has a task checked again soon, if no node seems to offer the user or the abilities that its command asks for.
    pub(super) fn check_placing(&mut self, now: Now, id: TaskId) {
        let Some(placing) = self.db.get(id).and_then(|task| task.spec.rules().placing.as_deref()) else {
            return;
        };
        let heard = || self.fleet.iter().map(|(_, runner)| runner).filter(|runner| runner.answered.is_some());
        let by_user = heard().any(|runner| runner.allows_user(placing.user.as_deref()));
        let can = |ability: &String| heard().any(|runner| runner.lacks(ability).is_none());
        if !by_user || !placing.abilities.iter().all(can) {
            self.waiting.recheck_placing(id, now.at + JOINING);
        }
    }

    /// Marks tasks as failed if no node of the cluster can run their commands.
    pub(super) fn end_unplaceable(&mut self, now: Now) {
        for id in self.waiting.take_unplaceable(now.at, LOOKED_AT_MAX) {
            let Some(task) = self.db.get(id).filter(|task| task.state == TaskState::Queued) else { continue };
            let Some(placing) = task.spec.rules().placing.as_deref() else { continue };
            let members = || self.fleet.iter().filter(|(_, runner)| runner.member.is_some());
            if members().next().is_none() || members().any(|(_, runner)| runner.answered.is_none()) {
                // Some members have yet to report what they offer.
                self.waiting.recheck_placing(id, now.at + JOINING);
                continue;
            }
            let Some(mut note) = self.why_unplaceable(now, placing) else { continue };
            note.truncate(note.floor_char_boundary(NOTE_BYTES_MAX));
            self.stop_waiting(id);
            self.db.change(id, |task| {
                task.finish(TaskState::Failed, now.wall_ms);
                task.note = Some(note.into());
            });
        }
    }

    /// Explains why no node of the cluster can run the command. Returns none if a node can, or if a node that is absent now could
    /// do so within the last week.
    fn why_unplaceable(&self, now: Now, placing: &Placing) -> Option<String> {
        let remembered = |what: &str| self.db.meta().was_offered(what, now.wall_ms);
        let members = || self.fleet.iter().filter(|(_, runner)| runner.member.is_some());
        let user = placing.user.as_deref().filter(|user| {
            !remembered(user) && !self.fleet.iter().any(|(_, runner)| runner.allows_user(Some(user)))
        });
        if let Some(user) = user {
            return Some(format!(
                "no node can run commands as user {user:?} (checked {}): the user is not listed in \
                 exec.users, the user does not exist, or taskd is not running as root",
                level::names(members().map(|(node, _)| node))
            ));
        }
        let ability = placing.abilities.iter().find(|ability| {
            !remembered(ability) && !self.fleet.iter().any(|(_, runner)| runner.lacks(ability).is_none())
        })?;
        Some(why_unable(ability, members()))
    }
}

/// Lists the reasons why the nodes lack an ability, each with the names of the nodes to which it applies.
pub(super) fn why_unable<'a>(ability: &str, nodes: impl Iterator<Item = (&'a NodeId, &'a Runner)>) -> String {
    let mut reasons: BTreeMap<&str, Vec<&NodeId>> = BTreeMap::new();
    for (node, runner) in nodes {
        reasons.entry(runner.lacks(ability).unwrap_or_default()).or_default().push(node);
    }
    let reasons =
        reasons.iter().map(|(why, nodes)| format!("{}: {why}", level::names(nodes.iter().copied())));
    format!("no node supports {ability} ({})", reasons.collect::<Vec<_>>().join("; "))
}
