//! The Rust contenders of `cargo xtask bench peers`: `rust-peers SYSTEM submit|worker --concurrency N`.
//!
//! `PEERS_URL` is the address of the system's server, and `PEERS_STARTS` is the file in which handlers record
//! latencies. [`load`] has the load and the handler, and each other module connects them to one library.

mod load;
mod with_apalis;
mod with_graphile;
mod with_taskd;

use std::env;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use sqlx::postgres::{PgPool, PgPoolOptions};

const USAGE: &str = "usage: rust-peers SYSTEM submit|worker --concurrency N";

fn main() -> Result<()> {
    let args = Vec::from_iter(env::args().skip(1));
    let args = Vec::from_iter(args.iter().map(String::as_str));
    let [system, role, "--concurrency", concurrency] = args[..] else { bail!(USAGE) };
    let concurrency = concurrency.parse().context(USAGE)?;
    let url = &env::var("PEERS_URL").context("failed to read PEERS_URL")?;
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    if (system, role) == ("graphile", "worker") {
        // See `with_graphile`.
        runtime.worker_threads(1);
    }
    runtime.enable_all().build()?.block_on(run(system, role, url, concurrency))
}

async fn run(system: &str, role: &str, url: &str, concurrency: usize) -> Result<()> {
    match (system, role) {
        ("taskd", "submit") => load::serve(with_taskd::Submitter::new(url)?).await,
        ("taskd", "worker") => with_taskd::work(url, concurrency).await,
        ("apalis-redis", "submit") => load::serve(with_apalis::Redis::connect(url).await?).await,
        ("apalis-redis", "worker") => with_apalis::Redis::work(url, concurrency).await,
        ("apalis-postgres", "submit") => load::serve(with_apalis::Postgres::connect(url).await?).await,
        ("apalis-postgres", "worker") => with_apalis::Postgres::work(url, concurrency).await,
        ("graphile", "submit") => load::serve(with_graphile::Submitter::connect(url).await?).await,
        ("graphile", "worker") => with_graphile::work(url, concurrency).await,
        _ => bail!("unknown system or role: {system} {role}"),
    }
}

/// Connects without sqlx's round trip before each query, and with a timeout that outlasts the suspension of a
/// worker between its turns.
async fn postgres_pool(url: &str) -> Result<PgPool> {
    let options = PgPoolOptions::new().max_connections(25).test_before_acquire(false);
    Ok(options.acquire_timeout(Duration::from_secs(3600)).connect(url).await?)
}
