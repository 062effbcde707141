//! The daemon's side of the guard: one task that starts the process, sends it the latest state, reads its acknowledgments and
//! reaps it.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use clock::Backoff;
use proto::task::environment::is_withheld;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::process::{Child, Command};
use tokio::time::{self, Instant};
use tokio_util::sync::CancellationToken;

use super::wire::{Order, Response, line};
use super::{GuardProgram, Shared, Status};

/// Delays before the guard process is restarted.
const RESTART: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(5));
/// The uptime of the guard process after which the restart backoff is reset.
const STABLE_AFTER: Duration = Duration::from_secs(10);
/// Upper bound on the time to wait for the guard process to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);
/// Starts the guard process, and restarts it whenever it exits, until `stop` is cancelled.
pub(super) async fn keep(program: GuardProgram, dry_run: bool, shared: Arc<Shared>, stop: CancellationToken) {
    let mut backoff = RESTART;
    loop {
        let began = Instant::now();
        let ended = match Link::start(&program, dry_run, &shared) {
            Ok(link) => link.run(&stop).await,
            Err(error) => Some(format!("cannot start {}: {error}", program.program.display())),
        };
        // A new guard has none of its predecessor's state.
        shared.acked.send_replace(0);
        let Some(why) = ended else { return };
        tracing::warn!("the address guard is down; restarting it: {why}");
        shared.status.send_replace(Status::Down(why));
        if began.elapsed() >= STABLE_AFTER {
            backoff.reset();
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = time::sleep(backoff.next_delay()) => {}
        }
    }
}

/// Connection to a running guard process.
struct Link<'a> {
    shared: &'a Shared,
    child: Child,
    responses: Lines<BufReader<OwnedReadHalf>>,
    requests: OwnedWriteHalf,
    /// Unsent bytes of the current message to the guard. They are sent before any other message.
    unsent: Vec<u8>,
    /// Number of the latest list of addresses that was sent to the guard, at least in part.
    sent: u64,
}

impl<'a> Link<'a> {
    fn start(program: &GuardProgram, dry_run: bool, shared: &'a Shared) -> io::Result<Self> {
        let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        let (responses, requests) = UnixStream::from_std(ours)?.into_split();
        let mut command = std::process::Command::new(&program.program);
        command
            .arg0("taskd-vip-guard")
            .args(&program.args)
            .current_dir("/")
            .stdin(Stdio::from(OwnedFd::from(theirs)))
            .stdout(Stdio::null());
        // The daemon's configuration may contain secrets, and the guard must not notify the daemon's service manager.
        for (name, _) in std::env::vars_os().filter(|(name, _)| is_withheld(&name.to_string_lossy())) {
            command.env_remove(name);
        }
        let child = Command::from(command).spawn()?;
        Ok(Self {
            shared,
            child,
            responses: BufReader::new(responses).lines(),
            requests,
            unsent: line(&Order::Start { dry_run }),
            sent: 0,
        })
    }

    /// Communicates with the guard process until it is stopped (returns `None`) or lost (returns the reason). Waits for the
    /// process to exit in both cases.
    async fn run(mut self, stop: &CancellationToken) -> Option<String> {
        loop {
            self.compose();
            tokio::select! {
                biased;
                response = self.responses.next_line() => {
                    let Ok(Some(text)) = response else { break };
                    let Ok(Response::Ack(seq)) = serde_json::from_str(&text) else { break };
                    if let Some(pid) = self.child.id().filter(|_| seq == 0) {
                        self.shared.status.send_replace(Status::Up { pid });
                    }
                    self.shared.acked.send_if_modified(|acked| {
                        let newer = seq > *acked;
                        *acked = seq.max(*acked);
                        newer
                    });
                }
                written = self.requests.write(&self.unsent), if !self.unsent.is_empty() => match written {
                    Ok(count) => drop(self.unsent.drain(..count)),
                    Err(_) => break,
                },
                () = stop.cancelled() => {
                    self.stop().await;
                    return None;
                }
                () = self.shared.changed.notified() => {}
            }
        }
        // A guard that closed its socket but still runs protects nothing.
        let _ = self.child.start_kill();
        Some(ended(time::timeout(EXIT_TIMEOUT, self.child.wait()).await.ok()))
    }

    fn compose(&mut self) {
        if !self.unsent.is_empty() {
            return;
        }
        let table = self.shared.table.lock();
        if table.seq > self.sent {
            self.sent = table.seq;
            self.unsent = line(&Order::Hold { seq: table.seq, holds: table.held() });
        }
    }

    async fn stop(mut self) {
        let send_final_state = async {
            self.requests.write_all(&self.unsent).await?;
            let rest = {
                let table = self.shared.table.lock();
                // Sends the final state as well, because the guard may still watch addresses that have been removed since.
                let hold = line(&Order::Hold { seq: table.seq, holds: table.held() });
                let clean = table.holds.is_empty().then(|| line(&Order::Clean));
                [hold, clean.unwrap_or_default()].concat()
            };
            self.requests.write_all(&rest).await
        };
        // An unresponsive guard exits when the socket closes, or is killed.
        let _ = time::timeout(EXIT_TIMEOUT / 4, send_final_state).await;
        drop((self.requests, self.responses));
        if time::timeout(EXIT_TIMEOUT / 2, self.child.wait()).await.is_err() {
            tracing::warn!("the address guard did not exit; killing it");
            let _ = self.child.start_kill();
            let _ = self.child.wait().await;
        }
    }
}

fn ended(status: Option<io::Result<ExitStatus>>) -> String {
    match status {
        Some(Ok(status)) => format!("the process terminated with {status}"),
        Some(Err(error)) => format!("cannot wait for the process: {error}"),
        None => "the process closed its socket and cannot be killed".to_owned(),
    }
}
