//! Runs third-party software against a node: nginx, HAProxy, Prometheus and two generators of API clients.

mod access;
mod clients;
mod curl;
mod etag;
mod pool;
mod prometheus;
mod proxy;
mod site;
mod streams;

use std::path::{self, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use clap::{Args, ValueEnum};
use harness::{Interrupt, stats};
use tooling::install::{self, Unpacked};
use tooling::workspace::{Profile, Workspace};

use self::proxy::Proxy;
use self::site::Site;

/// Deadline for anything that should happen immediately. It allows for a busy machine, but is shorter than the proxies' timeouts.
const PROMPTLY: Duration = Duration::from_secs(30);

#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Test this binary instead of building one
    #[arg(long, value_name = "FILE")]
    taskd: Option<PathBuf>,
    /// Generate the clients from this OpenAPI document [default: docs/openapi.json]
    #[arg(long, value_name = "FILE")]
    document: Option<PathBuf>,
    /// Run only this part; can be repeated
    #[arg(long, value_name = "PART")]
    only: Vec<Part>,
}

#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    /// Streams and ETags through nginx
    Nginx,
    /// Streams and ETags through HAProxy
    Haproxy,
    /// Tokens, large batches and long waits through both proxies, with the packaged access rules
    Access,
    /// Reuse of idle connections
    Pool,
    /// Scraping over HTTPS, with the packaged alert rules
    Prometheus,
    /// The client from openapi-python-client
    Python,
    /// The client from openapi-typescript and openapi-fetch
    Typescript,
}

/// A part whose tools are installed.
type Check = Box<dyn FnOnce(&Site) -> Result<()> + Send>;

pub(crate) fn run(workspace: &Workspace, options: &Options) -> Result<()> {
    let interrupt = Interrupt::install()?;
    let taskd = match &options.taskd {
        Some(taskd) => path::absolute(taskd)?,
        None => workspace.build_taskd(Profile::Dev)?,
    };
    let document = options.document.clone().unwrap_or_else(|| workspace.root.join("docs/openapi.json"));
    let document = path::absolute(document)?;
    install::programs(&[("curl", "curl")])?;
    let mut checks = Vec::new();
    for &part in Part::value_variants() {
        if options.only.is_empty() || options.only.contains(&part) {
            checks.push((part, part.prepare(workspace, taskd.clone(), document.clone())?));
            interrupt.check()?;
        }
    }

    let mut dir = workspace.run_dir()?;
    let (site, mut node) = Site::start(&taskd, dir.path(), &interrupt)?;
    let (total, start) = (checks.len(), Instant::now());
    // The clients run last, because their tasks would interrupt the silence on the event streams.
    let (clients, servers) =
        checks.into_iter().partition(|(part, _)| matches!(part, Part::Python | Part::Typescript));
    let mut failed = run_concurrently(servers, &site);
    interrupt.check()?;
    failed.extend(run_concurrently(clients, &site));
    interrupt.check()?;
    node.check_alive()?;
    node.process.stop(PROMPTLY)?;
    if !failed.is_empty() {
        dir.keep();
    }
    ensure!(failed.is_empty(), "{} of {total} parts failed: {}", failed.len(), failed.join(", "));
    println!("{total} of {total} parts passed in {}", stats::human(start.elapsed()));
    Ok(())
}

impl Part {
    /// Installs the part's tools.
    fn prepare(self, workspace: &Workspace, taskd: PathBuf, document: PathBuf) -> Result<Check> {
        Ok(match self {
            Self::Nginx => {
                let package = Unpacked::ensure(workspace, "nginx")?;
                Box::new(move |site| through(site, Proxy::nginx(site, &package)?))
            }
            Self::Haproxy => {
                let package = Unpacked::ensure(workspace, "haproxy")?;
                Box::new(move |site| through(site, Proxy::haproxy(site, &package)?))
            }
            Self::Access => {
                let (nginx, haproxy) =
                    (Unpacked::ensure(workspace, "nginx")?, Unpacked::ensure(workspace, "haproxy")?);
                Box::new(move |site| access::check(site, &taskd, &nginx, &haproxy))
            }
            Self::Pool => Box::new(pool::check),
            Self::Prometheus => {
                let package = Unpacked::ensure(workspace, "prometheus")?;
                let rules = workspace.root.join("etc/prometheus/taskd.rules.yml");
                Box::new(move |site| prometheus::check(site, &package, &rules))
            }
            Self::Python => clients::python(workspace, document)?,
            Self::Typescript => clients::typescript(workspace, document)?,
        })
    }
}

fn through(site: &Site, mut proxy: Proxy) -> Result<()> {
    proxy.start(&site.interrupt)?;
    match (etag::check(site, &proxy), streams::check(site, &mut proxy)) {
        (Err(first), Err(second)) => Err(anyhow!("{first:#}; {second:#}")),
        (first, second) => first.and(second),
    }
}

/// Prints the result of each check, and returns the names of those that failed.
fn run_concurrently(checks: Vec<(Part, Check)>, site: &Site) -> Vec<String> {
    thread::scope(|scope| {
        let threads: Vec<_> =
            checks.into_iter().map(|(part, check)| (part, scope.spawn(move || check(site)))).collect();
        let mut failed = Vec::new();
        for (part, thread) in threads {
            let name = format!("{part:?}").to_lowercase();
            match thread.join().unwrap_or_else(|_| Err(anyhow!("the check panicked"))) {
                Ok(()) => println!("ok: {name}"),
                Err(error) => {
                    eprintln!("FAILED: {name}: {error:#}");
                    failed.push(name);
                }
            }
        }
        failed
    })
}
