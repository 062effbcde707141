//! Changes of the cluster configuration, quotas and pauses.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::ordinary::day::Day;
use crate::vips::ground::{INTERFACE, VIPS};

/// The time for which a state is observed, if the check is that nothing happens.
const OBSERVED: Duration = Duration::from_secs(2);
/// The index of the first service's second address, which no client uses.
const SECOND_ADDRESS: usize = 1;

pub(super) fn add_schedule(day: &mut Day<'_>) -> Result<()> {
    apply(
        day,
        &format!("{}\n[schedule.nightly]\ncron = \"30 3 * * *\"\ncommand = [\"true\"]\n", day.config),
    )?;
    day.expect_healthy("with the new schedule")?;
    apply(day, &day.config)
}

/// Changes the jobs of the current runs, the schedule, the target and a held service, and rolls back.
pub(super) fn change_in_use(day: &mut Day<'_>) -> Result<()> {
    let before = day.query(&["vip", "list"])?["revision"].to_string();
    let mut text = day.config.clone();
    for (old, new) in [
        ("\"cleanup\"", "\"another cleanup\""),
        ("misfire = \"all\"", "misfire = \"all\"\npriority = 1"),
        ("interval = \"0s\"", "interval = \"1s\""),
        ("preferred = [\"n1\", \"n2\"]", "preferred = [\"n3\", \"n2\"]"),
    ] {
        text = replace(&text, old, new)?;
    }
    apply(day, &text)?;
    day.expect_healthy("with the changed configuration")?;
    apply(day, &day.run(&["config", "history", "--show", &before])?)
}

/// Removes an address from a held service, and adds it again.
pub(super) fn second_address(day: &mut Day<'_>) -> Result<()> {
    let entry = format!("{{ address = \"{}/24\", interface = \"{INTERFACE}\" }}, ", VIPS[SECOND_ADDRESS]);
    for (text, owners) in
        [(replace(&day.config, &entry, "")?, vec![]), (day.config.clone(), vec![day.holder(0)?])]
    {
        apply(day, &text)?;
        day.wait(|day| {
            let found = day.site.eyes.owners(SECOND_ADDRESS);
            ensure!(found == owners, "{} is on the machines {found:?}", VIPS[SECOND_ADDRESS]);
            Ok(())
        })?;
    }
    Ok(())
}

/// Tries to apply an interface that no node has. The preview must warn, and the change must be rejected.
pub(super) fn misspell_interface(day: &mut Day<'_>) -> Result<()> {
    let file = save(day, &replace(&day.config, INTERFACE, "eht1")?)?;
    let diff = day.attempt(&["config", "diff", &file])?;
    let preview = diff.stdout + &diff.stderr;
    if !preview.lines().any(|line| line.contains("warning") && line.contains("eht1")) {
        day.violation(&format!("config diff does not warn about the interface: {preview}"));
    }
    let is_applied = day.attempt(&["config", "apply", &file])?.status.success();
    day.sleep(OBSERVED)?;
    if is_applied {
        day.violation("config apply accepted an interface that no node has");
        apply(day, &day.config)?;
    }
    Ok(())
}

/// Sets quotas below the current usage, which must not affect running tasks.
pub(super) fn set_quotas(day: &mut Day<'_>) -> Result<()> {
    let kinds = ["exec", "shop.hold"];
    for kind in kinds {
        day.run(&["quota", "set", kind, "--running", "1", "--queued", "1000", "--bytes", "64MiB"])?;
    }
    day.expect_healthy("with the quotas")?;
    kinds.into_iter().try_for_each(|kind| day.run(&["quota", "remove", kind]).map(drop))
}

/// Pauses the kind that charges the orders, and one with running tasks.
pub(super) fn pause_kind(day: &mut Day<'_>) -> Result<()> {
    let kinds = ["shop.charge", "shop.hold"];
    for kind in kinds {
        day.run(&["kind", "pause", kind, "--reason", "the bank is down"])?;
    }
    // This also lets the attempts finish that had started before the pause.
    day.expect_healthy("during the pause")?;
    let before = day.application.count("charged")?;
    day.sleep(OBSERVED)?;
    if day.application.count("charged")? != before {
        day.violation("tasks of a paused kind have run");
    }
    kinds.into_iter().try_for_each(|kind| day.run(&["kind", "resume", kind]).map(drop))
}

fn replace(text: &str, old: &str, new: &str) -> Result<String> {
    ensure!(text.contains(old), "the configuration lacks {old}");
    Ok(text.replace(old, new))
}

/// Writes a configuration file, and returns its path.
fn save(day: &Day<'_>, text: &str) -> Result<String> {
    let file = day.site.lab.dir.join("changed.toml");
    fs::write(&file, text)?;
    Ok(file.display().to_string())
}

/// Reviews and applies a configuration.
pub(super) fn apply(day: &Day<'_>, text: &str) -> Result<()> {
    let file = save(day, text)?;
    day.attempt(&["config", "diff", &file])?;
    day.run(&["config", "apply", &file, "--remove"]).map(drop)
}
