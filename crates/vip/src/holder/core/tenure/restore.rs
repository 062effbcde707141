//! Restoring addresses that another program removed or changed.

use std::time::Duration;

use clock::Instant;

use super::InKernel;
use crate::holder::Effect;
use crate::holder::core::Core;

/// Number of times within [`RESTORES_WINDOW`] that addresses are restored immediately after another program removed them. After
/// that, they are restored once per `RESTORE_PAUSE`, so that two programs do not fight in a tight loop.
const RESTORES_MAX: usize = 10;
const RESTORES_WINDOW: Duration = Duration::from_secs(10);
const RESTORE_PAUSE: Duration = Duration::from_secs(1);

/// An address that disappears within this time before its expiry counts as expired, not as removed by another program.
const EXPIRY_EARLY: Duration = Duration::from_millis(50);

impl Core {
    pub(super) fn vanished(&mut self, what: &str, did: &str, in_kernel: InKernel, now: Instant) {
        self.check_deadline(in_kernel, now);
        let Some(tenure) = self.tenure() else { return };
        if !tenure.may_have_addresses() {
            return;
        }
        if now + EXPIRY_EARLY >= in_kernel.expires() {
            // The lease is too short for another write; otherwise the addresses would have been refreshed already.
            tenure.down(now);
            self.effects.push_back(Effect::Note(format!(
                "address expired ({what}); it will be added again after a conflict probe"
            )));
            return;
        }
        while tenure.restores.front().is_some_and(|at| now.since(*at) > RESTORES_WINDOW) {
            tenure.restores.pop_front();
        }
        if tenure.restores.len() < RESTORES_MAX {
            tenure.restores.push_back(now);
            tenure.restores_often = false;
            let grace = tenure.grace;
            self.effects.extend([
                Effect::Put { grace },
                Effect::Announce,
                Effect::Note(format!("{did} {what}; restored and announced the address")),
            ]);
        } else if tenure.restore_at.is_none() {
            tenure.restore_at = Some(now + RESTORE_PAUSE);
            if std::mem::replace(&mut tenure.restores_often, true) {
                return;
            }
            let message = format!(
                "another process keeps removing {what}; restoring it once per second; configure the \
                 interface's network manager (systemd-networkd, NetworkManager) to keep the address"
            );
            self.note = Some(message.clone());
            self.effects.push_back(Effect::Note(message));
        }
    }
}
