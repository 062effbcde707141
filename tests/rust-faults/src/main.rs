//! The application of the fault tests: an embedded node or a standalone worker.
//!
//! SIGTERM stops the node or the worker, but not the process, because an exit would hide code that is still
//! running.

mod code;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use client::net::{Acceptor, Duplex, Network, Tcp};
use futures::future::BoxFuture;
use rust_faults::{SERVICE_KIND, Settings};
use taskd::worker::{Client, Worker};
use taskd::{Node, config};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::code::Process;

// Some tests block two futures, which would stall the node if they ran on these threads.
#[tokio::main(worker_threads = 2)]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().with_ansi(false).init();
    let settings: Settings = serde_json::from_str(&std::env::args().nth(1).context("missing settings")?)?;
    let terminate = signal(SignalKind::terminate())?;
    match &settings.config {
        Some(file) => run_node(&settings, file, terminate).await?,
        None => run_worker(&settings, terminate).await?,
    }
    std::future::pending().await
}

async fn run_node(settings: &Settings, file: &Path, mut terminate: Signal) -> Result<()> {
    let process = Process(settings.name.clone());
    let behavior = settings.leader;
    let mut builder = Node::builder(config::load(Some(file), &config::Flags::default())?)
        .network(Arc::new(Routes(settings.routes.clone())))
        .handler_with(process.clone(), Process::handle)
        .service(SERVICE_KIND, process.clone())
        .while_leader(move |leadership| process.clone().lead(leadership, behavior));
    if settings.exits_on_hang {
        builder = builder.exit_on_hang();
    }
    let mut node = builder.start().await?;
    node.ready().await;
    println!("application ready");
    terminate.recv().await;
    let report = node.stop().await;
    println!("stop returned: {report:?}");
    Ok(())
}

async fn run_worker(settings: &Settings, mut terminate: Signal) -> Result<()> {
    let addresses: Vec<&str> = settings.routes.values().map(String::as_str).collect();
    let mut worker = Worker::new(Client::new(&addresses.join(","))?)
        .name(&settings.name)
        .label("role", "worker")
        .shutdown_timeout(Duration::from_millis(500))
        .stop_grace(Duration::from_secs(1))
        .handler_with(Process(settings.name.clone()), Process::handle);
    if !settings.exits_on_hang {
        worker = worker.on_hang(|reason| eprintln!("worker is hung: {reason}"));
    }
    let worker = worker.start().await?;
    println!("application ready");
    terminate.recv().await;
    let result = worker.drain().stop().await.into_result();
    println!("stop returned: {result:?}");
    Ok(())
}

/// TCP through a proxy for each peer. A proxy at the advertised address could not cut outgoing connections.
#[derive(Debug)]
struct Routes(BTreeMap<String, String>);

impl Network for Routes {
    fn bind(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Acceptor>>> {
        Tcp::shared().bind(address)
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>> {
        Tcp::shared().connect(self.0.get(address).map_or(address, String::as_str))
    }
}
