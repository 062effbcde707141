//! A client that polls the virtual IP over UDP, and the echo servers on the machines.

use std::fs::File;
use std::io::{self, Seek as _};
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use harness::cluster::Host;
use harness::{Interrupt, lock};

use super::machines::{COUNT, Machines, VIP};

const PORT: u16 = 7;
/// Time for the delivery of a request, and again for that of the response.
const DELIVERY: Duration = Duration::from_millis(5);
/// Time for which one machine must respond to every request to count as the holder.
const STEADY: Duration = Duration::from_secs(1);
/// Timeout for a holder to appear; several times the slowest failover.
const HOLDER_WITHIN: Duration = Duration::from_secs(60);

/// The responses so far.
#[derive(Debug, Default)]
struct Responses {
    /// Total duration of the requests without a response.
    gap: Duration,
    /// The machine that responded to the last request, and for how long it has responded to all of them.
    latest: Option<(usize, Duration)>,
    /// The largest number of machines that had the address at the same time.
    holders_max: usize,
}

impl Responses {
    fn record(&mut self, responder: Option<usize>, took: Duration) {
        self.latest = match (responder, self.latest) {
            (Some(machine), Some((previous, time))) if machine == previous => Some((machine, time + took)),
            (Some(machine), _) => Some((machine, Duration::ZERO)),
            (None, _) => {
                self.gap += took;
                None
            }
        };
    }
}

/// The polling client. Its thread exits after the client is dropped.
#[derive(Debug)]
pub(super) struct Client {
    responses: Arc<Mutex<Responses>>,
    interrupt: Interrupt,
}

impl Client {
    pub(super) fn start(machines: &Machines, interrupt: &Interrupt) -> Result<Self> {
        let bind = |host: Host| -> Result<UdpSocket> {
            let socket = host.enter(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, PORT)))??;
            socket.set_nonblocking(true)?;
            Ok(socket)
        };
        let client = bind(machines.client())?;
        let servers = (0..COUNT).map(|machine| bind(machines.host(machine))).collect::<Result<Vec<_>>>()?;
        let open =
            |machine| Ok(machines.host(machine).enter(|| File::open("/proc/thread-self/net/fib_trie"))??);
        let routes = (0..COUNT).map(open).collect::<Result<Vec<_>>>()?;
        let responses = Arc::default();
        let shared = Arc::downgrade(&responses);
        thread::Builder::new().spawn(move || poll(&client, &servers, &routes, &shared))?;
        Ok(Self { responses, interrupt: interrupt.clone() })
    }

    /// Returns the total time without responses since the start.
    pub(super) fn gap(&self) -> Duration {
        lock(&self.responses).gap
    }

    /// Fails if several machines ever had the address at the same time, or if it was never seen.
    pub(super) fn check_single_holder(&self) -> Result<()> {
        let holders = lock(&self.responses).holders_max;
        ensure!(holders == 1, "{holders} machines had the address at the same time");
        Ok(())
    }

    /// Waits until a machine that `accept` selects responds steadily, and returns it.
    pub(super) fn holder(&self, accept: impl Fn(usize) -> bool) -> Result<usize> {
        self.interrupt.poll("a steady response from the virtual IP", HOLDER_WITHIN, || {
            let latest = lock(&self.responses).latest;
            Ok(latest.filter(|&(machine, time)| time >= STEADY && accept(machine)).map(|it| it.0))
        })
    }
}

/// Runs the client and the servers on one thread, so that scheduling delays cannot cause missed responses.
fn poll(client: &UdpSocket, servers: &[UdpSocket], routes: &[File], responses: &Weak<Mutex<Responses>>) {
    while let Some(responses) = responses.upgrade() {
        let (start, mut byte) = (Instant::now(), [0]);
        // A failure to send counts as a missing response.
        let _ = client.send_to(&byte, (VIP, PORT));
        thread::sleep(DELIVERY);
        for (machine, server) in (0_u8..).zip(servers) {
            while let Ok((_, sender)) = server.recv_from(&mut byte) {
                let _ = server.send_to(&[machine], sender);
            }
        }
        thread::sleep(DELIVERY);
        let mut responder = None;
        while client.recv(&mut byte).is_ok() {
            responder = Some(usize::from(byte[0]));
        }
        // A single pass could see a handover on both machines.
        let holders = count_holders(routes).min(count_holders(routes));
        let mut responses = lock(&responses);
        responses.holders_max = responses.holders_max.max(holders);
        responses.record(responder, start.elapsed());
    }
}

/// Returns the number of routing tables that list the address, including those of disconnected machines.
fn count_holders(routes: &[File]) -> usize {
    let entry = format!("|-- {VIP}\n");
    let read = |mut file: &File| file.rewind().and_then(|()| io::read_to_string(file));
    routes.iter().flat_map(read).filter(|table| table.contains(&entry)).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn separate_gaps_add_up_and_restart_the_steady_time() {
        let mut responses = Responses::default();
        for responder in [Some(0), None, Some(0), None, None, Some(0), Some(1), Some(1)] {
            responses.record(responder, DELIVERY);
        }
        assert_eq!((responses.gap, responses.latest), (DELIVERY * 3, Some((1, DELIVERY))));
    }
}
