//! A web service that stores orders in PostgreSQL, and creates their invoices in tasks. One process serves
//! HTTP and runs the worker.

mod api;
mod invoice;

use std::env;
use std::io::{IsTerminal as _, stderr};
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context as _, Result};
use sqlx::PgPool;
use sqlx::postgres::PgPoolOptions;
use taskd_worker::{CancellationToken, Client, Worker};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::EnvFilter;

/// The time that open requests have to finish in a shutdown.
const HTTP_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(15);

#[tokio::main]
async fn main() -> Result<()> {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| "info,tarpc=off,sqlx=warn".into());
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(stderr().is_terminal())
        .with_writer(|| taskd_worker::log_writer(stderr()))
        .init();
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;

    let database = connect(&env::var("DATABASE_URL").context("DATABASE_URL is not set")?).await?;
    let address = env::var("LISTEN").unwrap_or_else(|_| "127.0.0.1:8000".to_owned());
    let listener =
        TcpListener::bind(&address).await.with_context(|| format!("cannot listen on {address}"))?;
    let client = Client::from_env().await?;
    let worker = Worker::new(client.clone()).handler_with(database.clone(), invoice::create);
    let router = api::router(api::Services { database: database.clone(), client, worker: worker.monitor() });
    let worker = worker.start().await?;
    tracing::info!(%address, "listening");

    let shutdown = CancellationToken::new();
    let server = axum::serve(listener, router).with_graceful_shutdown(shutdown.clone().cancelled_owned());
    let mut server = pin!(server.into_future());
    tokio::select! {
        result = &mut server => return result.context("the server has stopped"),
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }

    // Requests and attempts finish concurrently. Other instances run the tasks that remain.
    tracing::info!("shutting down");
    shutdown.cancel();
    let (served, worker) =
        tokio::join!(tokio::time::timeout(HTTP_SHUTDOWN_TIMEOUT, server), worker.drain().stop());
    worker.into_result()?;
    Ok(served.context("some requests did not finish in time")??)
}

async fn connect(url: &str) -> Result<PgPool> {
    let options = PgPoolOptions::new().acquire_timeout(Duration::from_secs(5));
    let database = options.connect(url).await.context("cannot connect to PostgreSQL")?;
    sqlx::raw_sql(include_str!("schema.sql")).execute(&database).await.context("cannot create the tables")?;
    Ok(database)
}
