//! Bounds the deliveries of webhooks until they count against the budget of an authenticated caller.
//!
//! ```text
//! receive (slot, displaceable) ──► verify (slot) ──► wait for the caller's budget (backlog)
//! ```
//!
//! A signature covers the body, so any client can make the node read one. If all slots are in use, a new
//! delivery displaces an incomplete one from the address with the most slots. Stalled senders therefore hold
//! a bounded share of the connections and of the memory, and displace only each other.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::http::StatusCode;
use lifecycle::Mutex;
use listener::{Budget, Share, Shares};
use tokio_util::sync::CancellationToken;

use crate::problem::{ApiResult, Problem};

/// Upper bound on the unauthenticated deliveries in progress: a quarter of the HTTP port's connections.
const DELIVERIES_MAX: usize = 64;

/// Time within which a delivery has to arrive and be verified. GitHub and GitLab wait no longer.
const WITHIN: Duration = Duration::from_secs(10);

/// Upper bound on the verified bodies that wait for the budget of their webhook, in bytes.
const BACKLOG_BYTES_MAX: usize = 64 << 20;

/// The limits for the deliveries on a node. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Intake {
    /// The unauthenticated deliveries in progress, oldest first.
    open: Arc<Mutex<Vec<Weak<Slot>>>>,
    /// The budget for verifying large bodies, which no other request waits for.
    pub(crate) budget: Budget,
    backlog: Shares,
}

#[derive(Debug)]
struct Slot {
    network: Option<IpAddr>,
    /// Whether the whole body has arrived, so that only the node can delay the delivery.
    is_complete: AtomicBool,
    displaced: CancellationToken,
}

impl Default for Intake {
    fn default() -> Self {
        Self { open: Arc::default(), budget: Budget::default(), backlog: Shares::new(BACKLOG_BYTES_MAX) }
    }
}

impl Intake {
    /// Receives a body from `peer` and verifies it, in a slot.
    ///
    /// # Errors
    /// A step fails or takes too long, there is no slot, or the delivery is displaced.
    pub(crate) async fn run<B, T, V: Future<Output = ApiResult<T>>>(
        &self,
        peer: Option<IpAddr>,
        receive: impl Future<Output = ApiResult<B>>,
        verify: impl FnOnce(B) -> V,
    ) -> ApiResult<T> {
        let slot = self.take_slot(peer.map(network)).ok_or_else(busy)?;
        let steps = async {
            let body = slot.displaced.run_until_cancelled(receive).await.ok_or_else(busy)??;
            slot.is_complete.store(true, Ordering::Relaxed);
            verify(body).await
        };
        tokio::time::timeout(WITHIN, steps).await.map_err(|_| {
            let detail = format!("timed out reading the delivery (the limit is {}s)", WITHIN.as_secs());
            Problem::new(StatusCode::REQUEST_TIMEOUT, "invalid", detail)
        })?
    }

    /// Accounts for a verified body while it waits for the budget of `caller`.
    ///
    /// # Errors
    /// The backlog is full.
    pub(crate) fn hold(&self, caller: &str, bytes: usize) -> ApiResult<Share> {
        self.backlog.take(caller, bytes).ok_or_else(busy)
    }

    fn take_slot(&self, network: Option<IpAddr>) -> Option<Arc<Slot>> {
        let mut open = self.open.lock();
        let mut slots: Vec<_> = open.iter().filter_map(Weak::upgrade).collect();
        if slots.len() >= DELIVERIES_MAX {
            let victim = victim(&slots, network)?;
            slots.remove(victim).displaced.cancel();
        }
        let slot = Arc::new(Slot { network, is_complete: false.into(), displaced: CancellationToken::new() });
        *open = slots.iter().chain([&slot]).map(Arc::downgrade).collect();
        Some(slot)
    }
}

/// Returns the position of the oldest incomplete delivery of the network with the most slots, unless that
/// network has fewer slots than the one of the new delivery.
fn victim(slots: &[Arc<Slot>], new: Option<IpAddr>) -> Option<usize> {
    let count = |network| slots.iter().filter(|slot| slot.network == network).count();
    let incomplete = slots.iter().enumerate().filter(|(_, slot)| !slot.is_complete.load(Ordering::Relaxed));
    // Of equal maxima, `max_by_key` returns the last.
    let (position, slot) = incomplete.rev().max_by_key(|(_, slot)| count(slot.network))?;
    (count(slot.network) >= count(new)).then_some(position)
}

/// Returns the part of an address that identifies a sender. One IPv6 host can use a whole /64.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        address @ IpAddr::V4(_) => address,
    }
}

fn busy() -> Problem {
    Problem::full("too many deliveries are in progress on this node: retry later")
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use futures::future::{BoxFuture, FutureExt as _, join_all, pending, ready};

    use super::*;

    type Delivery<'a> = BoxFuture<'a, ApiResult<()>>;

    /// Starts a delivery that stalls while its body arrives, or else while it is verified.
    async fn stalled<'a>(intake: &'a Intake, peer: &str, is_complete: bool) -> Delivery<'a> {
        let receive = if is_complete { ready(Ok(())).boxed() } else { pending().boxed() };
        let mut delivery = intake.run(Some(peer.parse().unwrap()), receive, |()| pending()).boxed();
        match futures::poll!(&mut delivery) {
            Poll::Ready(result) => ready(result).boxed(),
            Poll::Pending => delivery,
        }
    }

    async fn statuses(deliveries: Vec<Delivery<'_>>) -> Vec<u16> {
        join_all(deliveries).await.into_iter().map(|it| it.unwrap_err().status()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_deliveries_displace_only_each_other() {
        let intake = Intake::default();
        let mut all = vec![stalled(&intake, "::ffff:192.0.2.1", false).await];
        for host in 0..200 {
            all.push(stalled(&intake, &format!("2001:db8::{host}"), false).await);
        }
        // Behind a proxy, all senders have the same address.
        let peer = Some("2001:db8::1".parse().unwrap());
        assert_eq!(intake.run(peer, ready(Ok(())), |()| ready(Ok(()))).await, Ok(()));
        let kept = DELIVERIES_MAX - 2;
        assert_eq!(statuses(all).await, [vec![408], vec![429; 200 - kept], vec![408; kept]].concat());
    }

    #[tokio::test(start_paused = true)]
    async fn complete_deliveries_are_not_displaced_and_displace_no_other_sender() {
        let intake = Intake::default();
        let mut all = vec![stalled(&intake, "192.0.2.1", false).await];
        for _ in 0..DELIVERIES_MAX {
            all.push(stalled(&intake, "192.0.2.2", true).await);
        }
        assert_eq!(statuses(all).await, [vec![408; DELIVERIES_MAX], vec![429]].concat());
    }
}
