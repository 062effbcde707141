//! A PostgreSQL primary with two streaming standbys.
//!
//! A commit waits until the primary and either standby have flushed it. That makes two of three copies, like
//! ZooKeeper's majority.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Interrupt, process};

use super::server::{Server, postgres_programs};

const STANDBYS: [&str; 2] = ["standby1", "standby2"];
const WITHIN: Duration = Duration::from_secs(60);
/// The pause between queries, which count as CPU time of the primary.
const QUERY_PAUSE: Duration = Duration::from_millis(200);

/// Dropping the quorum stops its servers.
#[derive(Debug)]
pub(super) struct Quorum {
    pub(super) primary: Server,
    standbys: Vec<Server>,
    interrupt: Interrupt,
}

impl Quorum {
    pub(super) fn start(dir: &Path, interrupt: &Interrupt) -> Result<Self> {
        let primary = Server::postgres(dir, &["-c", "synchronous_standby_names=ANY 1 (*)"], interrupt)?;
        let standbys = STANDBYS.into_iter().map(|slot| primary.standby(dir, slot, interrupt));
        let standbys = standbys.collect::<Result<Vec<_>>>()?;
        let quorum = Self { primary, standbys, interrupt: interrupt.clone() };
        for setting in ["fsync", "synchronous_commit"] {
            ensure!(quorum.query(&format!("SHOW {setting}"))? == "on", "PostgreSQL's {setting} is not on");
        }
        quorum.wait_replayed()?;
        Ok(quorum)
    }

    pub(super) fn pids(&self) -> Vec<i32> {
        self.standbys.iter().chain([&self.primary]).map(|server| server.process.pid()).collect()
    }

    /// Waits until both standbys belong to the synchronous quorum, and have replayed all commits so far.
    pub(super) fn wait_replayed(&self) -> Result<()> {
        let position = self.query("SELECT pg_current_wal_flush_lsn()")?;
        let count = format!(
            "SELECT count(*) FROM pg_stat_replication \
             WHERE state = 'streaming' AND sync_state = 'quorum' AND replay_lsn >= '{position}'"
        );
        self.interrupt.poll("the replay on both synchronous standbys", WITHIN, || {
            let is_replayed = self.query(&count)?.parse::<usize>()? == STANDBYS.len();
            if !is_replayed {
                self.interrupt.sleep(QUERY_PAUSE)?;
            }
            Ok(is_replayed.then_some(()))
        })
    }

    /// Returns the only value of a query on the primary.
    fn query(&self, sql: &str) -> Result<String> {
        let mut psql = Command::new(postgres_programs().context("PostgreSQL is not installed")?.join("psql"));
        psql.args(["-XAt", "-d", &self.primary.url, "-c", sql]);
        Ok(process::run(&mut psql, "")?.trim().to_owned())
    }
}
