//! The simulated clock that all processes of a site share.
//!
//! libfaketime cannot shift the boot clock independently of the monotonic clock, so `clock.c` does. The
//! monotonic clock stays real, which makes the passage of time look like a suspension of all machines.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::UNIX_EPOCH;

use anyhow::{Context, Result};
use harness::process;

pub(super) const MINUTE_S: i64 = 60;
pub(super) const HOUR_S: i64 = 60 * MINUTE_S;
pub(super) const DAY_S: i64 = 24 * HOUR_S;

/// The size of a slot in the file of offsets. The index of the current slot follows the two slots.
const SLOT_BYTES: u64 = 16;

#[derive(Debug)]
pub(super) struct Clock {
    offsets: File,
    slot: u8,
    wall_s: i64,
    boot_s: i64,
}

impl Clock {
    /// Creates a clock in `dir`, and a script that runs a copy of `binary` with it.
    pub(super) fn create(dir: &Path, binary: &Path) -> Result<(Self, PathBuf)> {
        let dir = dir.join("clock");
        fs::create_dir(&dir)?;
        let offsets = File::create(dir.join("offsets"))?;
        offsets.set_len(2 * SLOT_BYTES + 1)?;
        let mut compiler = Command::new("cc");
        compiler.arg(format!("-DOFFSETS_FILE={:?}", dir.join("offsets")));
        compiler.args(["-shared", "-fPIC", "-O2", "-o", "clock.so", "-x", "c", "-", "-ldl"]);
        process::run(compiler.current_dir(&dir), include_str!("clock.c"))?;
        // A concurrent build must not replace the binary.
        fs::copy(binary, dir.join("taskd"))
            .with_context(|| format!("failed to copy {}", binary.display()))?;
        let script = dir.join("run");
        fs::write(&script, "#!/bin/sh\nLD_PRELOAD=\"${0%/*}/clock.so\" exec \"${0%/*}/taskd\" \"$@\"\n")?;
        fs::set_permissions(&script, Permissions::from_mode(0o755))?;
        Ok((Self { offsets, slot: 0, wall_s: 0, boot_s: 0 }, script))
    }

    /// Returns the simulated Unix time.
    pub(super) fn now_s(&self) -> i64 {
        UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed() + self.wall_s
    }

    /// Advances both clocks by up to `seconds`, to five minutes past an hour. Schedules are due on the hour,
    /// so the real time between two calls starts no run.
    pub(super) fn advance(&mut self, seconds: i64) -> Result<()> {
        let seconds = seconds - (self.now_s() + seconds - 5 * MINUTE_S) % HOUR_S;
        self.boot_s += seconds;
        self.step(seconds)
    }

    /// Steps only the wall clock, as time synchronization does.
    pub(super) fn step(&mut self, seconds: i64) -> Result<()> {
        self.wall_s += seconds;
        self.slot ^= 1;
        let offsets = [self.wall_s, self.boot_s].map(i64::to_ne_bytes);
        self.offsets.write_all_at(offsets.as_flattened(), u64::from(self.slot) * SLOT_BYTES)?;
        Ok(self.offsets.write_all_at(&[self.slot], 2 * SLOT_BYTES)?)
    }
}
