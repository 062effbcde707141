//! Limits the growth of workflows in an [overfull](Engine::overfull_reserve) log.
//!
//! Each account has a *limit*, which starts at its size. Its steps and decisions are created and started only below that limit.
//! The accounts that have reached their limits share a fixed increase per second.
//!
//! **Growth is slow:** the sum of the limits rises by one reserve per hour, whatever the number of accounts. A new leader starts
//! from the current sizes, so it has to earn the headroom before any task starts.
//!
//! **Every workflow continues:** a limit rises until there is room, whatever other workflows and accounts do. The room goes to the
//! workflows in the [lane](super::throttle), then to the tasks that were queued without a pass, and only then to workflows that have
//! not begun. Histories are finite, so each of these groups eventually leaves room for the next.

use std::collections::BTreeMap;

use clock::Instant;
use proto::finding::{Finding, finding};
use task_engine::{Control, Engine};
use task_store::Account;

use super::throttle::Throttle;

/// Number of scans, which are one second apart, in which all limits together rise by the size of the reserve.
const SCANS_PER_RESERVE: u64 = 3_600;

/// Divisor of the reserve for the *headroom*, which a task needs below the limit. By default, it is the size of the largest result.
const HEADROOM_SHARE: u64 = 128;

/// Multiple of the headroom that a workflow needs in order to begin. Any other task can start before that much is free.
const HEADROOMS_TO_BEGIN: u64 = 2;

/// Multiple of the headroom by which a limit can lag behind the size. Many signals at once must not stop an account for hours.
const HEADROOMS_OWED_MAX: u64 = 8;

/// Smallest number of accounts among which one reserve is divided for their minimum limits.
const SHARES_MIN: u64 = 8;

#[derive(Debug, Default)]
pub(super) struct Growth {
    accounts: BTreeMap<Account, Usage>,
    headroom: u64,
}

#[derive(Debug, Default)]
struct Usage {
    workflows: usize,
    /// The size of new registrations, in bytes. The engine charges them to the account of the runs instead.
    registered_bytes: u64,
    /// The limit in bytes, if the log was overfull at the last scan.
    limit: Option<u64>,
}

impl Usage {
    fn bytes(&self, engine: &Engine, account: Account) -> u64 {
        engine.workflow_bytes(account) + self.registered_bytes
    }
}

impl Growth {
    pub(super) fn join(&mut self, account: Account) {
        self.accounts.entry(account).or_default().workflows += 1;
    }

    /// Adds a registration to the size of an account, until its workflow [leaves](Self::leave).
    pub(super) fn charge(&mut self, account: Account, bytes: u64) {
        self.accounts.entry(account).or_default().registered_bytes += bytes;
    }

    pub(super) fn leave(&mut self, account: Account, registered_bytes: u64) {
        let Some(usage) = self.accounts.get_mut(&account) else { return };
        usage.workflows = usage.workflows.saturating_sub(1);
        usage.registered_bytes = usage.registered_bytes.saturating_sub(registered_bytes);
    }

    /// Returns true if an account may create a task in an overfull log. `begins` is true for the first task of a workflow.
    pub(super) fn has_room(&self, engine: &Engine, account: Account, begins: bool) -> bool {
        let needed = self.headroom * if begins { HEADROOMS_TO_BEGIN } else { 1 };
        let usage = self.accounts.get(&account);
        usage.is_some_and(|it| it.limit.is_some_and(|limit| it.bytes(engine, account) + needed <= limit))
    }

    /// Sets, raises or removes the limits. Call this once per scan.
    pub(super) fn raise_limits(&mut self, engine: &mut Control<'_>, now: Instant, throttle: &mut Throttle) {
        self.accounts.retain(|_, usage| usage.workflows > 0);
        let reserve = engine.overfull_reserve();
        engine.clear_workflow_limits();
        let Some(reserve) = reserve else {
            return self.accounts.values_mut().for_each(|usage| usage.limit = None);
        };
        self.headroom = reserve / HEADROOM_SHARE;
        let (headroom, limit_min) = (self.headroom, reserve / SHARES_MIN.max(self.accounts.len() as u64));
        let mut reached = Vec::new();
        for (account, usage) in &mut self.accounts {
            let bytes = usage.bytes(engine, *account);
            let lowest = bytes.saturating_sub(headroom * HEADROOMS_OWED_MAX).max(limit_min);
            let limit = usage.limit.insert(usage.limit.unwrap_or(bytes).max(lowest));
            if *limit < bytes + headroom {
                throttle.renew_passes(now, *account);
            }
            if *limit < bytes + headroom * HEADROOMS_TO_BEGIN {
                reached.push(limit);
            }
        }
        let share = (reserve / SCANS_PER_RESERVE / reached.len().max(1) as u64).max(1);
        reached.into_iter().for_each(|limit| *limit += share);
        self.accounts.keys().for_each(|account| self.apply_limit(engine, *account, throttle));
    }

    /// Passes the limit of an account, if it has one, to the engine, which holds the queued tasks.
    pub(super) fn apply_limit(&self, engine: &mut Control<'_>, account: Account, throttle: &Throttle) {
        if let Some(Usage { limit: Some(limit), registered_bytes, .. }) = self.accounts.get(&account) {
            let bytes_max = limit.saturating_sub(registered_bytes + self.headroom);
            engine.limit_workflows(account, bytes_max, throttle.is_contended(account));
        }
    }
}

/// Reports that workflows have limits, and names the kind that occupies the most space.
pub(super) fn report(engine: &Engine) -> Option<Finding> {
    engine.overfull_reserve().filter(|_| engine.limits_workflows())?;
    let kinds = engine.db().pinned_results().filter_map(|(account, mut results)| {
        let kind = engine.db().get(results.next()?.1)?.step_of()?.workflow.as_deref()?;
        Some((engine.workflow_bytes(account), kind))
    });
    let largest = kinds.max().map(|(_, kind)| format!(" (those of kind {kind:?} occupy the most space)"));
    let problem = format!(
        "the task log is far beyond its budget, so workflows continue slowly and the log can keep growing{}",
        largest.unwrap_or_default()
    );
    let hint = "cancel workflows that will not finish, or raise tasks.log_bytes_budget";
    Some(finding(problem, Some(hint.to_owned()), None))
}
