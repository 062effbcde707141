//! The events of sessions and the roster. Methods are named after their counterparts in `failsafe::driver`.

use promises::{Registration, Standing};

use super::event::NODES;
use super::rules::{Call, Edit, NO_NODES, Row, Table};
use super::scenario::{Bug, Goal, Subject};
use super::world::{Cluster, Stepper};

impl Stepper<'_> {
    /// Returns the entry with this name on the roster in ZooKeeper.
    pub(super) fn row(&self, name: usize) -> Option<Row> {
        find(&self.world.roster, name)
    }

    /// Returns the entry that names a machine's current membership.
    pub(super) fn own_row(&self, index: usize) -> Option<Row> {
        self.row(self.world.nodes[index].name).filter(|row| row.member == Some(index))
    }

    /// Runs `reconcile` once. A write that succeeds has the same effect as if it had immediately followed its read.
    pub(super) fn sync(&mut self, index: usize) -> Option<()> {
        let node = &mut self.world.nodes[index];
        node.is_up.then_some(())?;
        if node.cluster != Cluster::Current {
            node.cluster = Cluster::Foreign;
            if !self.has(Bug::IgnoredRestore) {
                self.set_copy(index, NO_NODES);
            }
            return Some(());
        }
        if node.is_leaving && self.scenario.bug != Some(Bug::ForgottenRemoval) {
            return self.leave(index);
        }
        node.has_session = true;
        let lagging = node.lagging.take();
        let found = lagging.unwrap_or(self.world.roster);
        let listed = find(&found, node.name).filter(|own| own.identity == node.identity);
        let own = listed.filter(|own| own.member == Some(index));
        // A ledger treats a pending node like one of unknown standing.
        let is_admitted = own.is_some_and(|own| own.is_admitted);
        node.history.standing = if is_admitted { Standing::Admitted } else { Standing::Unknown };
        node.former = node.former.filter(|_| own.is_none());
        let wants_to_promise = node.is_enabled;
        if !wants_to_promise || listed.is_none() {
            self.set_copy(index, NO_NODES);
        }
        let Some(mut roster) = self.registered(index, found) else { return Some(()) };
        if roster == found {
            let copy = std::array::from_fn(|name| find(&roster, name).map_or(0, |row| row.identity));
            self.set_copy(index, if wants_to_promise { copy } else { NO_NODES });
            roster = self.sponsor(index, roster);
        }
        if lagging.is_none() {
            self.write(roster);
        }
        Some(())
    }

    pub(super) fn lag(&mut self, index: usize) -> Option<()> {
        let node = &mut self.world.nodes[index];
        (node.has_session && node.lagging.is_none()).then(|| node.lagging = Some(self.world.roster))
    }

    /// Mirrors `failsafe::maintenance`, but also lets a node leave while it runs the attempt. A node stays out of service for as
    /// long as its driver does not run.
    pub(super) fn resign(&mut self, index: usize) -> Option<()> {
        let name = self.own_row(index).filter(|own| own.identity == self.world.nodes[index].identity)?.name;
        let may_leave = self.rules.may_leave(self.world.roster, name) || self.has(Bug::LeavesOneSponsor);
        may_leave.then_some(())?;
        if !self.has(Bug::LeavesWithService) {
            self.call(index, Call::Resign)?;
        }
        if !self.has(Bug::LeavesAdmitted) {
            self.world.nodes[index].history.standing = Standing::Unknown;
        }
        // The driver has read the current version.
        (self.world.nodes[index].is_leaving, self.world.nodes[index].lagging) = (true, None);
        self.set_copy(index, NO_NODES);
        Some(())
    }

    pub(super) fn leave(&mut self, index: usize) -> Option<()> {
        self.world.nodes[index].is_leaving.then_some(())?;
        self.apply(Edit::Leave(self.world.nodes[index].name));
        Some(())
    }

    pub(super) fn expire(&mut self, index: usize) -> Option<()> {
        let node = &mut self.world.nodes[index];
        node.has_session.then_some(())?;
        (node.has_session, node.history.standing) = (false, Standing::Unknown);
        (node.sponsored, node.lagging, node.is_leaving) = ([None; NODES], None, false);
        self.world.holder = self.world.holder.filter(|holder| *holder != index);
        for row in self.world.roster.iter_mut().flatten().filter(|row| row.member == Some(index)) {
            row.member = None;
        }
        Some(())
    }

    pub(super) fn forget(&mut self, index: usize, name: usize) -> Option<()> {
        let is_due = self.has(Bug::EarlyForget) || Some(self.world.absence[name]) > self.scenario.gap_max;
        (is_due && self.row(name)?.member.is_none()).then_some(())?;
        self.apply(Edit::Forget { witness: self.own_row(index)?.name, name });
        Some(())
    }

    /// Changes the roster in ZooKeeper.
    pub(super) fn apply(&mut self, edit: Edit) {
        let roster = self.rules.edit(self.world.roster, edit).0;
        self.write(roster);
    }

    pub(super) fn bound_for(&mut self, index: usize) -> u8 {
        self.call(index, Call::BoundFor).unwrap_or_default()
    }

    /// Replaces the copy and stores it. A wait for a pending node applies to one identity.
    pub(super) fn set_copy(&mut self, index: usize, copy: [u8; NODES]) {
        let must_wait = copy != NO_NODES || self.world.nodes[index].must_wait && self.bound_for(index) > 0;
        let node = &mut self.world.nodes[index];
        if node.history.copy != copy {
            node.sponsored =
                std::array::from_fn(|it| node.sponsored[it].filter(|_| node.history.copy[it] == copy[it]));
        }
        (node.history.copy, node.must_wait) = (copy, must_wait);
    }

    /// Returns `found` with the machine's entry up to date, or `None` if it may not write its entry.
    fn registered(&mut self, index: usize, mut found: Table) -> Option<Table> {
        let node = self.world.nodes[index];
        let abstains = !node.is_enabled && (self.has(Bug::EarlyAbstention) || self.bound_for(index) == 0);
        let own = Row { is_admitted: false, abstains, ..Row::new(index, node.name, node.identity) };
        let namesake = find(&found, node.name);
        let is_vacant = namesake.is_some_and(|namesake| self.is_vacant(namesake, own));
        // The node has no copy while it waits for the vacancy, which ends a tenure without a lease.
        if namesake.is_some_and(|namesake| needs_vacancy(namesake, own))
            && self.world.holder != Some(index)
            && !self.has(Bug::RetainedTenure)
        {
            self.release(index);
        }
        let edit = Edit::Register { own, former: node.former, is_vacant };
        if self.has(Bug::ReplacedLastNode)
            && is_vacant
            && self.rules.edit(found, edit).1 == Registration::Rejected
        {
            found = self.rules.edit(found, Edit::Release(node.name)).0;
        }
        let (mut roster, registration) = self.rules.edit(found, edit);
        // Only a restore empties the roster.
        let is_first = found[0].is_none() && self.world.restore_delay.is_some();
        if is_first && self.world.restore_delay > Some(0) && !self.has(Bug::NoRestoreDelay) {
            return None;
        }
        if registration == Registration::Rejected {
            self.reach_if(true, Goal::Rejected);
            self.set_copy(index, NO_NODES);
            return None;
        }
        let is_new = namesake.is_none_or(|listed| listed.identity != node.identity);
        let follows_restore = self.world.restore_delay.is_some() && is_new;
        if follows_restore && (is_first || !self.has(Bug::NoNewcomerWait)) {
            let node = &mut self.world.nodes[index];
            (node.history.restored, node.must_wait) = (Some(0), true);
        }
        let has_succeeded = is_first || registration != Registration::Listed;
        // The wait for services is as long as the model's fence, but must not count for attempts: a real fence is much longer.
        let is_relevant = !is_first || self.scenario.subject == Subject::Service;
        if has_succeeded && is_relevant && !self.has(Bug::NoSuccessorWait) {
            let node = &mut self.world.nodes[index];
            let since = if is_first { &mut node.history.opened } else { &mut node.history.assumed };
            (*since, node.must_wait, node.sponsored) = (Some(0), true, [None; NODES]);
        }
        if roster != found {
            let was_admitted =
                found.iter().flatten().any(|it| it.identity == node.identity && it.is_admitted);
            let own = roster.iter_mut().flatten().find(|row| row.name == node.name)?;
            self.reach_if(has_succeeded, Goal::Succeeds);
            self.reach_if(!has_succeeded && !was_admitted && own.is_admitted, Goal::AdmittedByAbstention);
            self.reach_if(
                was_admitted && own.is_admitted && node.former.is_some(),
                Goal::KeepsEntryAfterRename,
            );
            own.is_admitted |= self.has(Bug::NoSponsor);
            own.abstains &= !follows_restore;
        }
        Some(roster)
    }

    /// Counts a vacancy from the end of the membership, which is the earliest time at which a driver can notice it.
    fn is_vacant(&self, namesake: Row, own: Row) -> bool {
        if namesake.member.is_some() {
            return self.has(Bug::ReplacedMember);
        }
        !needs_vacancy(namesake, own)
            || self.world.absence[namesake.name] >= self.scenario.vacancy
            || self.has(Bug::NoVacancyWait)
    }

    fn sponsor(&mut self, index: usize, mut roster: Table) -> Table {
        for name in 0..NODES {
            let wait = match self.world.nodes[index].sponsored[name] {
                _ if find(&roster, name).is_none_or(|row| row.is_admitted) => None,
                _ if self.has(Bug::NoSponsorWait) => Some(0),
                None => self.call(index, Call::AdmitsAfter),
                wait => wait,
            };
            self.world.nodes[index].sponsored[name] = wait;
            if wait == Some(0) {
                roster =
                    self.rules.edit(roster, Edit::Admit { sponsor: self.world.nodes[index].name, name }).0;
            }
        }
        roster
    }

    pub(super) fn write(&mut self, roster: Table) {
        if roster != self.world.roster {
            // A write that is based on the previous version fails.
            // A leaving node that has read that version only repeats its write.
            for node in self.world.nodes.iter_mut().filter(|node| node.is_leaving) {
                (node.is_leaving, node.lagging) = (false, None);
            }
        }
        self.world.roster = roster;
        for name in (0..NODES).filter(|name| find(&roster, *name).is_none_or(|row| row.member.is_some())) {
            self.world.absence[name] = 0;
        }
    }
}

fn needs_vacancy(namesake: Row, own: Row) -> bool {
    namesake.identity != own.identity && namesake.is_admitted && namesake.departure.is_none()
}

fn find(table: &Table, name: usize) -> Option<Row> {
    match *table {
        [Some(row), _, _] | [_, Some(row), _] | [_, _, Some(row)] if row.name == name => Some(row),
        _ => None,
    }
}
