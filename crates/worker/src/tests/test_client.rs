//! The client for unit tests, and the options and trace context that it records.

use serde::{Deserialize, Serialize};

use super::{Work, work};
use crate::context::TRACEPARENT;
use crate::{Client, ErrorKind, Kind, Worker};

/// Has no JSON form if it is NaN.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Scale(f64);

impl Kind for Scale {
    const NAME: &str = "scale";
    type Output = ();

    fn options(&self, task: client::Task) -> client::Task {
        task.retries(3).priority(1)
    }
}

#[tokio::test]
async fn a_batch_has_options_and_a_result_for_each_task() {
    let client = Client::for_test();
    client.enqueue(&Work(None)).await.unwrap();
    let requests = [2.0, f64::NAN, 500.0, 4.0].map(Scale);
    let error = client.enqueue_batch(&requests, |it, task| task.priority(it.0 as i32)).await.unwrap_err();
    assert!(error.to_string().starts_with("2 of 4 tasks were not queued; at index 1: cannot serialize"));
    let ids: Vec<_> = error.into_results().iter().map(|it| it.as_ref().ok().map(|task| task.id())).collect();

    let [first, last] = client.clone().submitted::<Scale>().unwrap().try_into().unwrap();
    assert_eq!(ids, [Some(first.id), None, None, Some(last.id)]);
    assert_eq!((last.request, last.spec.priority, last.spec.retries.max), (Scale(4.0), 4, 3));
}

#[tokio::test]
async fn an_idempotency_key_returns_the_existing_task() {
    let client = Client::for_test();
    let requests = [1.0, 2.0].map(Scale);
    let tasks = client.enqueue_batch(&requests, |_, task| task.idempotency_key("same")).await.unwrap();
    let [only] = client.submitted::<Scale>().unwrap().try_into().unwrap();
    assert_eq!((tasks[1].id(), only.request), (only.id, Scale(1.0)));
}

#[tokio::test]
async fn calls_that_need_a_cluster_fail_immediately() {
    let client = Client::for_test();
    let task = client.enqueue(&Work(Some(1))).await.unwrap();
    for error in [
        task.result().await.err(),
        task.status().await.err(),
        task.cancel().await.err(),
        task.stream(None).next().await.err(),
        Worker::new(client).handler(work).start().await.err(),
        Client::new("unix:unused.sock").unwrap().submitted::<Work>().err(),
    ] {
        assert_eq!(error.map(|error| error.kind()), Some(ErrorKind::Invalid));
    }
}

#[tokio::test]
async fn a_valid_traceparent_replaces_that_of_the_attempt() {
    let valid = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    for (own, expected) in [
        (Some(valid.to_owned()), valid),
        (None, "inherited"),
        (Some(String::new()), "inherited"),
        (Some(valid.to_uppercase()), "inherited"),
        (Some(format!("{valid}-more")), "inherited"),
        (Some(format!("00-{:032}-{:016}-00", 0, 0)), "inherited"),
    ] {
        let client = Client::for_test();
        let traced = client.with_traceparent(move || own.clone());
        TRACEPARENT.scope(Some("inherited".to_owned()), traced.enqueue(&Work(None))).await.unwrap();
        assert_eq!(client.submitted::<Work>().unwrap()[0].traceparent.as_deref(), Some(expected));
    }
}
