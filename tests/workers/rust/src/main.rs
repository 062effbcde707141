//! The Rust counterpart of `tests/workers/apps/handlers.py`.
//!
//! The names of kinds are constants, so the app is always `rust`. A worker has the label `app=SUITE_APP`
//! instead, which the tasks of its case require.

/// Defines a kind.
macro_rules! kind {
    ($name:literal => $output:ty, struct $type:ident $($fields:tt)+) => {
        #[derive(serde::Serialize, serde::Deserialize)]
        struct $type $($fields)+

        impl taskd_worker::Kind for $type {
            const NAME: &str = $name;
            type Output = $output;
        }
    };
}

mod calls;
mod failing;
mod foreign;
mod output;
mod recording;
mod running;

use std::time::Duration;

use anyhow::Result;
use clap::Parser;
use taskd_worker::{Client, Worker, log_writer};

/// The flags have the same names as those of the other SDKs' workers.
#[derive(Parser)]
#[command(args_override_self = true)]
struct Options {
    /// Without this flag, the environment selects the cluster.
    #[arg(long)]
    address: Option<String>,
    #[arg(long, env = "SUITE_APP")]
    app: String,
    #[arg(long)]
    name: String,
    #[arg(long)]
    concurrency: u32,
    #[arg(long, default_value = "2s", value_parser = text::parse_duration)]
    kill_grace: Duration,
    #[arg(long, default_value = "25s", value_parser = text::parse_duration)]
    shutdown_timeout: Duration,
}

// With one thread, a handler that blocked the runtime would also stop the renewal of the lease.
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let format = tracing_subscriber::fmt().with_ansi(false).with_env_filter("warn,taskd_worker=info");
    format.with_writer(|| log_writer(std::io::stdout())).init();
    let options = Options::parse();
    let client = match &options.address {
        Some(address) => Client::new(address)?,
        None => Client::from_env().await?,
    };
    let mut worker = Worker::new(client.clone())
        .name(options.name)
        .label("app", options.app)
        .concurrency(options.concurrency)
        .stop_grace(options.kill_grace)
        .shutdown_timeout(options.shutdown_timeout);
    for register in [calls::register, failing::register, running::register] {
        worker = register(worker);
    }
    worker = output::register(worker, client.clone());
    Ok(foreign::register(worker, client).run().await?)
}
