//! Tests of the load that a client's retries put on a failing node.

use std::cell::Cell;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use proto::api::{ListFilter, call};
use tokio::time::Instant;

use crate::net::tests::FakeListener;
use crate::net::wire::framed;
use crate::{CallError, Client, Repeat, TimeLimits};

/// Accepts connections and closes each one when its first request arrives.
async fn close_connections(mut listener: FakeListener, requests: &Cell<u32>) {
    loop {
        let mut wire = listener.accept().await;
        framed(&mut wire).next().await;
        requests.set(requests.get() + 1);
    }
}

#[tokio::test]
async fn a_node_that_closes_every_connection_receives_few_requests() {
    let listener = FakeListener::bind().await;
    let client = Client::new(listener.address().parse().unwrap());
    let requests = Cell::new(0);
    let limits = TimeLimits { deadline: Instant::now() + Duration::from_secs(1), ..TimeLimits::short() };
    tokio::select! {
        () = close_connections(listener, &requests) => {}
        result = client.call(limits, Repeat::Yes, call::status()) => {
            assert!(matches!(result, Err(CallError::NoAnswer { .. })), "{result:?}");
        }
    }
    // Even the shortest possible delays allow only eight requests.
    assert!((1..=8).contains(&requests.get()), "{} requests", requests.get());
    client.close().await;
}

#[tokio::test]
async fn calls_that_fail_together_switch_to_the_next_node_once() {
    let mut listener = FakeListener::bind().await;
    let address = listener.address();
    let client = Client::new(format!("{address},{address},{address}").parse().unwrap());
    let calls = join_all([(); 3].map(|()| client.call(TimeLimits::short(), Repeat::No, call::incarnation())));
    // The calls share one connection, which closes once all three requests have arrived.
    let accept = async {
        loop {
            let mut wire = listener.accept().await;
            framed(&mut wire).take(3).count().await;
        }
    };
    tokio::select! {
        () = accept => {}
        results = calls => assert!(results.iter().all(Result::is_err)),
    }
    assert_eq!(client.current.load(Ordering::Relaxed), 1);
    client.close().await;
}

#[test]
fn the_required_release_covers_the_rpc_and_its_arguments() {
    let history = || ListFilter { history: true, ..ListFilter::default() };
    for (request, expected) in [
        (call::list(ListFilter::default()).request, None),
        (call::list(history()).request, Some("0.3.0")),
        (call::search(history(), Box::default()).request, Some("0.5.0")),
        (call::incarnation().request, Some("0.2.0")),
        (call::cancel_without_cleanup(String::new()).request, Some("0.4.0")),
    ] {
        assert_eq!(crate::required_release(&request).as_deref(), expected, "{request:?}");
    }
}
