//! Controls Debian's `zookeeper` service on this machine.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use ensemble::{Mode, Silence, Srvr};
use tokio::process::Command;

use super::zookeeper::{LINK, OWN, UNIT};
use crate::Error;

/// Start script of the package `zookeeperd`.
const SCRIPT: &str = "/etc/init.d/zookeeper";

/// The PID file that the start script writes.
const PID: &str = "/run/zookeeper/zookeeper.pid";

/// A link that exists while the systemd unit is active. Newer packages have a unit that does not use the start script.
const INVOCATION: &str = "/run/systemd/units/invocation:zookeeper.service";

/// The link with which `update-alternatives` selects the configuration.
const CHOICE: &str = "/etc/alternatives/zookeeper-conf";

/// The timeout for an external command. Stopping the server can take up to 35 s.
const COMMAND_WITHIN: Duration = Duration::from_secs(90);

/// Returns true if the system has Debian's `update-alternatives`.
pub(super) fn is_debian() -> bool {
    Path::new("/usr/bin/update-alternatives").exists()
}

/// Returns true if the package that starts ZooKeeper is installed.
pub(super) fn is_installed() -> bool {
    Path::new(SCRIPT).exists() && Path::new("/usr/share/java/zookeeper.jar").exists()
}

/// Returns true if the server was started before one of its files changed, or before the configuration was selected.
pub(super) fn is_stale() -> bool {
    // For a symbolic link, use the modification time of the link itself.
    let changed = |path: &Path| fs::symlink_metadata(path).and_then(|file| file.modified()).ok();
    let Some(started) = changed(Path::new(PID)).or_else(|| changed(Path::new(INVOCATION))) else {
        return false;
    };
    let files = ["zoo.cfg", "myid", "environment", "log4j.properties", UNIT, CHOICE];
    // Joining an absolute path gives that path.
    files.iter().filter_map(|file| changed(&Path::new(OWN).join(file))).any(|changed| changed > started)
}

/// Returns true if the server's process is running.
pub(super) fn runs() -> bool {
    let Ok(pid) = fs::read_to_string(PID) else { return Path::new(INVOCATION).is_symlink() };
    let pid = pid.trim();
    !pid.is_empty() && pid.bytes().all(|byte| byte.is_ascii_digit()) && Path::new("/proc").join(pid).exists()
}

/// Selects taskd's configuration for the ZooKeeper packages, including those that are installed later.
pub(super) async fn link() -> Result<(), Error> {
    run("update-alternatives", &["--install", LINK, "zookeeper-conf", OWN, "50"]).await?;
    run("update-alternatives", &["--set", "zookeeper-conf", OWN]).await
}

pub(super) fn has_systemd() -> bool {
    Path::new("/run/systemd/system").exists()
}

/// Enables and starts another unit.
pub(super) async fn enable(unit: &str) -> Result<(), Error> {
    run("systemctl", &["enable", "--now", unit]).await
}

/// Starts the server, or restarts it.
pub(super) async fn restart() -> Result<(), Error> {
    if has_systemd() {
        run("systemctl", &["daemon-reload"]).await?;
        run("systemctl", &["restart", "zookeeper"]).await
    } else {
        // The allocator disables transparent huge pages, and the JVM would inherit that setting. A failure affects only its speed.
        let _ = nix::sys::prctl::set_thp_disable(false);
        run(SCRIPT, &["restart"]).await
    }
}

async fn run(program: &str, arguments: &[&str]) -> Result<(), Error> {
    crate::process::run(Command::new(program).args(arguments).stdin(Stdio::null()), COMMAND_WITHIN).await
}

/// The action that makes the server use the current files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Act {
    /// Do nothing, because the server already uses them.
    Leave,
    /// Start the server, which is not running.
    Start,
    /// Restart the server, because it is not in use or the user passed `--restart`.
    Restart,
    /// Leave the decision to the user, for this reason.
    Confirm(String),
}

/// Decides how to apply the files. `srvr` is the server's response to the `srvr` command, `others` the number of other serving
/// members, and `majority` the quorum size.
pub(super) fn decide(
    runs: bool,
    is_stale: bool,
    srvr: &Result<Srvr, Silence>,
    (others, majority): (usize, usize),
    may_restart: bool,
) -> Act {
    if !runs {
        return Act::Start;
    }
    if !is_stale {
        return Act::Leave;
    }
    match srvr {
        // A zxid of 0 means that the server, typically started by the package, has never processed a write.
        Ok(Srvr::Serves { mode: Mode::Standalone, zxid: 0, .. }) => Act::Restart,
        Ok(Srvr::Serves { mode: Mode::Standalone, .. }) if !may_restart => Act::Confirm(
            "ZooKeeper is in use as a standalone server on this machine, and its data may be lost \
             when it joins the ensemble: back up any data that you need, and add --restart"
                .to_owned(),
        ),
        Ok(Srvr::Serves { mode: Mode::Leader | Mode::Follower, .. }) if others < majority => {
            Act::Confirm(format!(
                "ZooKeeper must be restarted to apply the changes, but that requires {majority} other \
             members to be serving (currently {others}): start the other members first. If they are \
             permanently lost, run `sudo systemctl restart zookeeper`, which interrupts the ensemble \
             for a few seconds"
            ))
        }
        Ok(Srvr::Serves { mode: Mode::Leader | Mode::Follower, .. }) if !may_restart => Act::Confirm(
            "ZooKeeper is in use and must be restarted to apply the changes: add --restart, on one \
             machine at a time"
                .to_owned(),
        ),
        // The server may be serving clients even though this query failed.
        Ok(Srvr::Forbidden | Srvr::Foreign) | Err(Silence::Late | Silence::Closed | Silence::NoRoute)
            if !may_restart =>
        {
            Act::Confirm(
                "ZooKeeper must be restarted to apply the changes, and may be in use: add --restart, \
                 on one machine at a time"
                    .to_owned(),
            )
        }
        // A server without a quorum, or one that is not listening, has no clients.
        _ => Act::Restart,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_in_use_is_restarted_on_demand_and_while_others_serve() {
        let serves = |mode, zxid| Ok(Srvr::Serves { version: "3.8.0".to_owned(), mode, zxid });
        let act = |srvr, others, may| match decide(true, true, &srvr, (others, 2), may) {
            Act::Confirm(_) => "ask",
            Act::Restart => "restart",
            _ => "other",
        };
        let rows = [
            (serves(Mode::Standalone, 0), 0, false, "restart"),
            (serves(Mode::Standalone, 7), 0, false, "ask"),
            (serves(Mode::Standalone, 7), 0, true, "restart"),
            (serves(Mode::Follower, 7), 2, false, "ask"),
            (serves(Mode::Follower, 7), 2, true, "restart"),
            (serves(Mode::Leader, 7), 1, true, "ask"),
            (Ok(Srvr::NoQuorum), 0, false, "restart"),
            (Err(Silence::NotListening), 0, false, "restart"),
            (Ok(Srvr::Forbidden), 2, false, "ask"),
            (Err(Silence::Late), 2, false, "ask"),
            (Err(Silence::Late), 2, true, "restart"),
        ];
        for (srvr, others, may, expected) in rows {
            assert_eq!(act(srvr.clone(), others, may), expected, "{srvr:?}, {others}, {may}");
        }
        let follower = serves(Mode::Follower, 7);
        assert_eq!(decide(true, false, &follower, (2, 2), true), Act::Leave);
        assert_eq!(decide(false, true, &Err(Silence::NotListening), (0, 2), false), Act::Start);
    }
}
