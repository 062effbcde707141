//! Curator's recipes, as Debian packages them, run against the keeper or ZooKeeper.
//!
//! `curator/Recipes.java` holds them. The JDK compiles it each time, and it prints how each recipe fares.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use tokio::process::Command;
use tooling::install;

use crate::server::{Kind, Server};

const RECIPES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/curator/Recipes.java");
/// Interval at which the server whose containers a recipe watches deletes empty ones.
const CONTAINER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Longest that all recipes together may take: each has a deadline of its own, and a recipe that hangs is named before this one
/// is over.
const WITHIN: Duration = Duration::from_secs(230);

/// Recipes to run, and the server that they run against.
#[derive(Args, Debug)]
pub(crate) struct Curator {
    /// The server that they run against.
    #[arg(long, value_enum, default_value_t = Kind::Keeper)]
    against: Kind,
    /// Run only the recipes whose name contains this.
    #[arg(long, value_name = "TEXT", default_value = "")]
    only: String,
}

/// Runs the recipes, and prints how each fares.
///
/// # Errors
/// One of them fails, or Curator or the server cannot be started.
pub(crate) fn run(options: &Curator) -> Result<()> {
    install::curator()?;
    let server = Server::start(options.against)?;
    let sweeping = Server::start_sweeping(options.against, CONTAINER_CHECK_INTERVAL)?;
    let mut java = Command::new("java");
    java.args(["-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"])
        // The recipes end sessions on purpose, and the clients complain of each.
        .arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=off")
        .args(["-cp", &harness::curator_class_path(), RECIPES])
        .args([server.address().to_string(), sweeping.address().to_string(), options.only.clone()])
        .env_remove("JAVA_TOOL_OPTIONS")
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let status = runtime.block_on(async {
        let mut child = java.spawn().context("failed to start java")?;
        let ended = tokio::time::timeout(WITHIN, child.wait()).await;
        ended
            .with_context(|| format!("the recipes took longer than {WITHIN:?}"))?
            .context("failed to wait for java")
    })?;
    ensure!(status.success(), "not every recipe works ({status})");
    Ok(())
}
