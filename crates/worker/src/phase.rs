//! The phases of a worker that connects to a cluster as a client.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use executor::{Executor, OnOverrun};
use proto::Incarnation;

pub use self::machine::{Booting, Draining, Running, Stopped, Worker};
use crate::client::Client;
use crate::driver::Options;
use crate::error::{Error, ErrorKind};
use crate::session::Session;

/// The time for which a worker tries to reach a leader when it starts.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The response to a handler that cannot be stopped.
struct OnHang(OnOverrun);

impl fmt::Debug for OnHang {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OnHang(..)")
    }
}

async fn connect(client: Client, options: Options, OnHang(on_hang): OnHang) -> Result<Session, Error> {
    options.check()?;
    let rpc = client.rpc()?;
    if options.handlers.is_empty() || options.slots == 0 {
        return Err(Error::invalid("a worker needs at least one handler, and a concurrency of at least 1"));
    }
    let on_overrun =
        move |what: &str| on_hang(&format!("{what} did not stop before the worker's lease expired"));
    let executor = Executor::start(Arc::clone(&options.clock), Box::new(on_overrun)).map_err(system_error)?;
    let links = crate::remote::links(rpc, Incarnation::from_u128(rand::random()));
    Session::connect(options, executor, links, START_TIMEOUT).await
}

fn system_error(error: io::Error) -> Error {
    Error::new(ErrorKind::Unavailable, format!("cannot start the worker: {error}"))
}

#[typestate_derive::typestate]
mod machine {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use clock::BootClock;

    use super::{OnHang, connect, system_error};
    use crate::client::Client;
    use crate::context::Context;
    use crate::driver::{Options, Report};
    use crate::error::{Error, ErrorKind};
    use crate::handler::Handlers;
    use crate::kind::Kind;
    use crate::monitor::Monitor;
    use crate::session::{Session, Shutdown};
    use crate::signals::Signals;

    /// Runs handlers for the tasks of a cluster.
    ///
    /// Handlers are polled on threads of the worker, so one that blocks delays neither the runtime nor
    /// another handler. Dropping a started worker aborts its handlers, and their tasks then wait for its
    /// lease to expire.
    #[machine(initial = Booting, terminal = [Stopped])]
    #[derive(Debug)]
    pub struct Worker<P> {
        shutdown: Shutdown,
        phase: P,
    }

    /// The worker is being configured.
    #[phase]
    #[derive(Debug)]
    pub struct Booting {
        client: Client,
        options: Options,
        on_hang: OnHang,
    }

    /// The worker accepts tasks. It reconnects for as long as it runs.
    #[phase]
    #[derive(Debug)]
    pub struct Running {
        session: Session,
    }

    /// The worker accepts no more tasks, and its running attempts continue.
    #[phase]
    #[derive(Debug)]
    pub struct Draining {
        session: Session,
    }

    /// The worker has left the cluster.
    #[phase]
    #[derive(Debug)]
    pub struct Stopped {
        report: Report,
    }

    impl Worker<Booting> {
        /// Creates a worker without handlers, which connects through `client`.
        pub fn new(client: Client) -> Self {
            let shutdown = Shutdown {
                finish: Duration::from_secs(25),
                grace: Duration::from_secs(2),
                report: Duration::from_secs(2),
            };
            let options = Options {
                name: nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned(),
                labels: BTreeMap::new(),
                slots: 32,
                stop_grace: shutdown.grace,
                handlers: Handlers::default(),
                clock: BootClock::shared(),
                monitor: Monitor::default(),
            };
            let on_hang = OnHang(Box::new(|reason| executor::terminate(reason)));
            Self { shutdown, phase: Booting { client, options, on_hang } }
        }

        /// Adds the handler of the kind `K`: an `async fn(Context, K) -> Result<K::Output, E>`. `E` can be
        /// `anyhow::Error`, a boxed error or any other error type. An error or a panic fails the attempt.
        ///
        /// A task whose arguments are not a `K` waits for a newer worker, without using up a retry. After 30
        /// minutes, its attempts fail.
        pub fn handler<K, F, E>(mut self, handler: impl Fn(Context, K) -> F + Send + Sync + 'static) -> Self
        where
            K: Kind,
            F: Future<Output = Result<K::Output, E>> + Send + 'static,
            E: Into<Box<dyn std::error::Error + Send + Sync>> + 'static,
        {
            self.phase.options.handlers.add(handler);
            self
        }

        /// Like [`handler`](Self::handler), but passes a clone of `state` as the first argument.
        pub fn handler_with<S, K, F, E>(
            self,
            state: S,
            handler: impl Fn(S, Context, K) -> F + Send + Sync + 'static,
        ) -> Self
        where
            S: Clone + Send + Sync + 'static,
            K: Kind,
            F: Future<Output = Result<K::Output, E>> + Send + 'static,
            E: Into<Box<dyn std::error::Error + Send + Sync>> + 'static,
        {
            self.handler(move |context, request| handler(state.clone(), context, request))
        }

        /// Sets the maximum number of concurrent attempts, from 1 to 4,096. The default is 32.
        pub fn concurrency(mut self, attempts: u32) -> Self {
            self.phase.options.slots = attempts;
            self
        }

        /// Sets the name in `taskd worker list`. The default is the host name.
        pub fn name(mut self, name: impl Into<String>) -> Self {
            self.phase.options.name = name.into();
            self
        }

        /// Adds a label that tasks can require.
        pub fn label(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
            self.phase.options.labels.insert(key.into(), value.into());
            self
        }

        /// Sets the time that running attempts have to finish in a shutdown. The default is 25 seconds.
        pub fn shutdown_timeout(mut self, timeout: Duration) -> Self {
            self.shutdown.finish = timeout;
            self
        }

        /// Sets the time between cancelling a handler and dropping its future. The default is 2 seconds. A
        /// task's own `stop_grace` replaces it, but extends neither a shutdown nor the lease.
        pub fn stop_grace(mut self, grace: Duration) -> Self {
            self.shutdown.grace = grace;
            self.phase.options.stop_grace = grace;
            self
        }

        /// Replaces the response to a handler that still blocks a thread when its lease is about to expire.
        /// By default the process exits with code 70, because the task would otherwise run twice.
        ///
        /// `policy` receives a message on a separate thread, even after the worker has stopped. It has about
        /// 200 ms to stop the code.
        pub fn on_hang(mut self, policy: impl Fn(&str) + Send + Sync + 'static) -> Self {
            self.phase.on_hang = OnHang(Box::new(policy));
            self
        }

        /// Returns a handle that reads the worker's health and counters, also after the worker has started.
        ///
        /// # Examples
        /// ```
        /// # use worker as taskd_worker;
        /// use taskd_worker::Worker;
        ///
        /// # #[tokio::main(flavor = "current_thread")]
        /// # async fn main() -> anyhow::Result<()> {
        /// # let client = taskd_worker::Client::for_test();
        /// let worker = Worker::new(client);
        /// let monitor = worker.monitor();
        /// assert!(!monitor.status().is_healthy(), "the worker has not started");
        /// # Ok(())
        /// # }
        /// ```
        pub fn monitor(&self) -> Monitor {
            self.phase.options.monitor.clone()
        }

        /// Connects to the cluster, and runs tasks in the background.
        ///
        /// # Errors
        /// The settings are invalid, the cluster rejects the worker, or no leader responds for 30 seconds.
        ///
        /// # Cancel safety
        /// Dropping the future leaves nothing running.
        #[edge(to = Running, fails = Error)]
        pub async fn start(self) -> Result<Worker<Running>, Error> {
            let Booting { client, options, on_hang } = self.phase;
            let session = connect(client, options, on_hang).await?;
            Ok(Worker { shutdown: self.shutdown, phase: Running { session } })
        }

        /// Starts the worker, and stops it on SIGTERM or SIGINT. A second signal cancels the running attempts
        /// immediately. The signal handlers remain installed.
        ///
        /// # Errors
        /// The worker cannot start, or it has [abandoned](ErrorKind::Abandoned) attempts.
        pub async fn run(self) -> Result<(), Error> {
            let Some(mut signals) = Signals::install().map_err(system_error)? else { return Ok(()) };
            let Worker { shutdown, phase: Running { mut session } } = tokio::select! {
                started = self.start() => started?,
                () = signals.next() => return Ok(()),
            };
            signals.next().await;
            tracing::info!(target: "taskd_worker", running = session.report().running, "worker is shutting down");
            let report = tokio::select! {
                report = session.stop(shutdown) => report,
                () = signals.next() => session.stop(Shutdown { finish: Duration::ZERO, ..shutdown }).await,
            };
            Worker { shutdown, phase: Stopped { report } }.into_result()
        }
    }

    impl Worker<Running> {
        /// Makes the worker accept no more tasks.
        #[edge(to = Draining)]
        pub fn drain(self) -> Worker<Draining> {
            let Running { session } = self.phase;
            session.drain();
            Worker { shutdown: self.shutdown, phase: Draining { session } }
        }
    }

    impl Worker<Draining> {
        /// Waits for the running attempts, and leaves the cluster. Attempts that exceed the shutdown timeout
        /// are cancelled, and run again without using up a retry. Returns within the shutdown timeout, the
        /// stop grace and 2 more seconds.
        #[edge(to = Stopped)]
        pub async fn stop(self) -> Worker<Stopped> {
            let Draining { mut session } = self.phase;
            let report = session.stop(self.shutdown).await;
            Worker { shutdown: self.shutdown, phase: Stopped { report } }
        }
    }

    impl Worker<Stopped> {
        /// Checks that the cluster has stored the outcome of every attempt.
        ///
        /// # Errors
        /// A handler is still blocking a thread, or no leader has responded in time.
        pub fn into_result(self) -> Result<(), Error> {
            let Report { running, unacknowledged } = self.phase.report;
            if running + unacknowledged == 0 {
                return Ok(());
            }
            let message = format!(
                "the worker stopped with unfinished attempts ({running} blocking a thread, {unacknowledged} \
                 not reported); they count as lost when its lease expires"
            );
            Err(Error::new(ErrorKind::Abandoned, message))
        }
    }
}
