//! Identifies the current boot of the machine, for `@reboot` schedules.
//!
//! A container shares the kernel's boot ID with its host. In a nested PID namespace, the boot is therefore the start of PID 1, as
//! it is for a cron daemon in that container.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use clock::Clock;
use proto::Incarnation;
use proto::runner::Boot;

use crate::proc;

/// The inode number of the kernel's initial PID namespace (`PROC_PID_INIT_INO`).
const INITIAL_PID_NAMESPACE: u64 = 0xEFFF_FFFC;
/// The duration of a clock tick in `/proc` (`USER_HZ`), in milliseconds.
const TICK_MS: u64 = 10;

/// Returns the current boot, or `None` if the system hides its boot ID. Blocking.
pub(crate) fn boot(clock: &dyn Clock) -> Option<Boot> {
    let namespace = Path::new("/proc/self/ns/pid").metadata();
    let is_nested = namespace.is_ok_and(|namespace| namespace.ino() != INITIAL_PID_NAMESPACE);
    let init = is_nested.then(|| proc::identify(1).ok()?).flatten();
    let kernel_ms = clock.wall().0.saturating_sub(clock.now().as_nanos() / 1_000_000);
    derive(&proc::boot_id()?, kernel_ms, init.map_or(0, |init| init.started))
}

/// Returns the boot that began `ticks` after the kernel with `boot_id` started at `kernel_ms`.
fn derive(boot_id: &str, kernel_ms: u64, ticks: u64) -> Option<Boot> {
    let id = u128::from_str_radix(&boot_id.replace('-', ""), 16).ok()? ^ u128::from(ticks);
    let at_ms = kernel_ms.saturating_add(ticks.saturating_mul(TICK_MS));
    Some(Boot { id: Incarnation::from_u128(id), at_ms })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_start_of_a_container_is_another_boot() {
        let id = "00000000-0000-0000-0000-000000000100";
        let boot = |id, at_ms| Some(Boot { id: Incarnation::from_u128(id), at_ms });
        assert_eq!(derive(id, 5_000, 0), boot(0x100, 5_000));
        assert_eq!(derive(id, 5_000, 7), boot(0x107, 5_070));
        assert_eq!(derive("", 5_000, 0), None);
    }
}
