//! Tests of the load that a client's retries put on a failing node.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use proto::api::{ApiClient, Via};
use tarpc::context::Context;
use tokio::time::Instant;

use crate::net::tests::FakeListener;
use crate::net::wire::framed;
use crate::{CallError, Client, Repeat, TimeLimits};

/// Accepts connections and closes each one when its first request arrives.
async fn close_connections(mut listener: FakeListener) {
    loop {
        let mut wire = listener.accept().await;
        framed(&mut wire).next().await;
    }
}

#[tokio::test]
async fn a_node_that_closes_every_connection_receives_few_requests() {
    let listener = FakeListener::bind().await;
    let client = Client::new(listener.address().parse().unwrap());
    let requests = std::cell::Cell::new(0);
    let status = |api: ApiClient, context: Context| {
        requests.set(requests.get() + 1);
        async move { api.status(context, Via::Client).await }
    };
    let limits = TimeLimits { deadline: Instant::now() + Duration::from_secs(1), ..TimeLimits::short() };
    tokio::select! {
        () = close_connections(listener) => {}
        result = client.call(limits, Repeat::Yes, status) => {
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
    let barrier = &tokio::sync::Barrier::new(3);
    let lost = move |_: ApiClient, _: Context| async move {
        barrier.wait().await;
        Err(tarpc::client::RpcError::DeadlineExceeded)
    };
    let calls = join_all([(); 3].map(|()| client.call::<(), _>(TimeLimits::short(), Repeat::No, lost)));
    let accept = async {
        let mut connections = Vec::new();
        loop {
            connections.push(listener.accept().await);
        }
    };
    tokio::select! {
        () = accept => {}
        results = calls => assert!(results.iter().all(Result::is_err)),
    }
    assert_eq!(client.current.load(Ordering::Relaxed), 1);
    client.close().await;
}
