//! The links of a worker that connects as a client.
//!
//! A session belongs to the authenticated caller, which can differ between addresses: it is the user over
//! loopback, and the certificate otherwise. A leader discards the ends that another caller reports, so a
//! worker with attempts uses only the addresses that retain its name, for as long as its lease lasts.

use std::sync::Arc;
use std::time::Duration;

use client::output::OutputCalls;
use client::values::Transfers;
use lifecycle::Mutex;
use proto::Incarnation;
use proto::worker::Session;
use tokio::time::Instant;

use crate::driver::Link;
use crate::output::OutputLink;
use crate::session::Links;

/// The name in the latest response, and the approximate expiry of its lease.
#[derive(Clone)]
struct Identity {
    name: String,
    until: Instant,
}

/// Returns the links of the session `id`.
pub(crate) fn links(rpc: &client::Client, id: Incarnation) -> Links {
    Links { sync: sync_link(rpc.clone(), id), output: output_link(rpc, id), transfers: Transfers::over(rpc) }
}

fn output_link(rpc: &client::Client, id: Incarnation) -> OutputLink {
    let calls = OutputCalls::new(rpc);
    Box::new(move |request, timeout| {
        let calls = calls.clone();
        Box::pin(async move { calls.write(Session { id, principal: None }, request, timeout).await })
    })
}

fn sync_link(rpc: client::Client, id: Incarnation) -> Link {
    let identity = Arc::new(Mutex::new(None::<Identity>));
    Box::new(move |request, timeout| {
        let rpc = rpc.clone();
        let identity = Arc::clone(&identity);
        let has_attempts = !request.holding.is_empty() || !request.ends.is_empty();
        let required = identity.lock().clone().filter(|it| has_attempts && Instant::now() < it.until);
        Box::pin(async move {
            let name = required.as_ref().map(|identity| identity.name.as_str());
            let response =
                client::workers::sync(&rpc, Session { id, principal: None }, request, name, timeout).await?;
            let until = Instant::now().checked_add(Duration::from_millis(response.lease_ms));
            *identity.lock() = until.map(|until| Identity { name: response.worker.clone(), until });
            Ok(response)
        })
    })
}
