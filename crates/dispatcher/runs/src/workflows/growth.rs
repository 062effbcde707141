//! Limits the growth of workflows in an [overfull](Engine::overfull_reserve) log.
//!
//! Each account has a *limit*, which starts at its size. Its steps and decisions are created and started only below that limit.
//! The accounts that have reached their limits share a fixed increase per second, and those that wait for it come first.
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

use super::throttle::{Lane, Throttle};

/// Number of scans, which are one second apart, in which all limits together rise by the size of the reserve.
const SCANS_PER_RESERVE: u64 = 3_600;

/// Divisor of the reserve for the *headroom*, which a task needs below the limit. By default, it is the size of the largest result.
const HEADROOM_SHARE: u64 = 128;

/// Multiple of the headroom that a workflow needs in order to begin. Any other task can start before that much is free.
const HEADROOMS_TO_BEGIN: u64 = 2;

/// Multiple of the headroom by which a limit can lag behind the size. A burst of signals must not block an account for hours.
const HEADROOMS_OWED_MAX: u64 = 8;

/// Smallest number of accounts among which one reserve is divided for [`Margins::small_bytes`].
const SHARES_MIN: u64 = 8;

#[derive(Debug, Default)]
pub(super) struct Growth {
    accounts: BTreeMap<Account, Usage>,
    margins: Margins,
}

#[derive(Clone, Copy, Debug, Default)]
struct Margins {
    headroom: u64,
    /// The size up to which an account needs no headroom, in bytes. Among many accounts, it is less than the headroom.
    small_bytes: u64,
}

impl Margins {
    /// Returns the size up to which an account with `limit` can add a task. `begins` is true for the first task of a workflow.
    fn bytes_max(self, limit: u64, begins: bool) -> u64 {
        let factor = if begins { HEADROOMS_TO_BEGIN } else { 1 };
        limit.saturating_sub(self.headroom * factor).max(self.small_bytes / factor)
    }
}

#[derive(Debug, Default)]
struct Usage {
    workflows: usize,
    /// The size of new registrations, in bytes. The engine charges them to the account of the runs instead.
    registered_bytes: u64,
    /// The limit in bytes, if the log was overfull at the last scan.
    limit: Option<u64>,
    /// True if a workflow or a task has had to wait since the account last had room.
    is_waiting: bool,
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
        let Some(usage) = self.accounts.get(&account) else { return false };
        usage.limit.is_some_and(|limit| usage.bytes(engine, account) <= self.margins.bytes_max(limit, begins))
    }

    /// Sets, raises or removes the limits. Call this once per scan.
    pub(super) fn raise_limits(&mut self, engine: &mut Control<'_>, now: Instant, throttle: &mut Throttle) {
        self.accounts.retain(|_, usage| usage.workflows > 0);
        let reserve = engine.overfull_reserve();
        let held = engine.clear_workflow_limits();
        let Some(reserve) = reserve else {
            return self.accounts.values_mut().for_each(|usage| usage.limit = None);
        };
        let (headroom, small_bytes) =
            (reserve / HEADROOM_SHARE, reserve / SHARES_MIN.max(self.accounts.len() as u64));
        self.margins = Margins { headroom, small_bytes };
        let mut reached = Vec::new();
        for (account, usage) in &mut self.accounts {
            let bytes = usage.bytes(engine, *account);
            let lowest = bytes.saturating_sub(headroom * HEADROOMS_OWED_MAX).max(small_bytes);
            let limit = usage.limit.insert(usage.limit.unwrap_or(bytes).max(lowest));
            if bytes > self.margins.bytes_max(*limit, false) {
                throttle.renew_passes(now, *account);
            }
            let has_reached = bytes > self.margins.bytes_max(*limit, true);
            usage.is_waiting |= held.contains(account) || throttle.first(&Lane::Space(*account)).is_some();
            usage.is_waiting &= has_reached;
            reached.extend(has_reached.then_some((usage.is_waiting, limit)));
        }
        if reached.iter().any(|(is_waiting, _)| *is_waiting) {
            reached.retain(|(is_waiting, _)| *is_waiting);
        }
        let share = (reserve / SCANS_PER_RESERVE / reached.len().max(1) as u64).max(1);
        reached.into_iter().for_each(|(_, limit)| *limit += share);
        self.accounts.keys().for_each(|account| self.apply_limit(engine, *account, throttle));
    }

    /// Passes the limit of an account, if it has one, to the engine, which holds the queued tasks.
    pub(super) fn apply_limit(&self, engine: &mut Control<'_>, account: Account, throttle: &Throttle) {
        if let Some(Usage { limit: Some(limit), registered_bytes, .. }) = self.accounts.get(&account) {
            let bytes_max = self.margins.bytes_max(*limit, false).saturating_sub(*registered_bytes);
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
