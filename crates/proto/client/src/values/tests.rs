//! Tests of transfers and submissions against fake nodes.

use std::sync::Mutex;

use proto::api::{Method, Submission, Submitted};
use proto::task::TaskSpec;
use proto::value::Upload;
use proto::{ClusterId, Epoch, PAYLOAD_BYTES_MAX, TaskId};
use tarpc::server::{BaseChannel, Channel, serve};
use tokio::task::JoinSet;

use super::*;
use crate::Task;
use crate::net::tests::FakeListener;

const LARGE: usize = PAYLOAD_BYTES_MAX + 1;

/// A request that a fake node has received.
struct Received {
    connection: usize,
    request: ApiRequest,
}

/// A node that accepts everything, unless `intercept` returns a response.
struct FakeNode {
    address: String,
    received: Arc<Mutex<Vec<Received>>>,
    _server: JoinSet<()>,
}

impl FakeNode {
    async fn start(intercept: impl FnMut(&ApiRequest) -> Option<ApiResponse> + Send + 'static) -> Self {
        let mut listener = FakeListener::bind().await;
        let address = listener.address();
        let received = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&received);
        let intercept = Arc::new(Mutex::new(intercept));
        let mut server = JoinSet::new();
        server.spawn(async move {
            let mut connections = JoinSet::new();
            for connection in 0..usize::MAX {
                let channel = BaseChannel::with_defaults(listener.accept().await.transport());
                let log = Arc::clone(&log);
                let intercept = Arc::clone(&intercept);
                let respond = move |_, request: ApiRequest| {
                    let response = intercept.lock().unwrap()(&request).unwrap_or_else(|| accept(&request));
                    log.lock().unwrap().push(Received { connection, request });
                    std::future::ready(Ok(response))
                };
                connections.spawn(channel.execute(serve(respond)).for_each(|response| response));
            }
        });
        Self { address, received, _server: server }
    }

    fn client(&self) -> Client {
        Client::new(self.address.parse().unwrap())
    }

    fn submissions(&self) -> Vec<Submission> {
        let tasks = |received: &Received| match &received.request {
            ApiRequest::Submit { tasks, .. } => tasks.clone(),
            _ => Vec::new(),
        };
        self.received.lock().unwrap().iter().flat_map(tasks).collect()
    }

    fn count(&self, condition: impl Fn(&ApiRequest) -> bool) -> usize {
        self.received.lock().unwrap().iter().filter(|received| condition(&received.request)).count()
    }
}

fn accept(request: &ApiRequest) -> ApiResponse {
    match request {
        ApiRequest::UploadValue { .. } => {
            let id = ValueId { cluster: ClusterId::from_u128(1), epoch: Epoch(1), random: rand::random() };
            ApiResponse::UploadValue(Ok(Upload { id, bytes: 0 }))
        }
        ApiRequest::WriteValue { .. } => ApiResponse::WriteValue(Ok(())),
        ApiRequest::Submit { tasks, .. } => {
            ApiResponse::Submit(Ok(tasks.iter().map(|task| Submitted::Accepted { id: task.id }).collect()))
        }
        request => panic!("unexpected {request:?}"),
    }
}

fn is_write(request: &ApiRequest) -> bool {
    matches!(request, ApiRequest::WriteValue { .. })
}

fn is_step(request: &ApiRequest, condition: impl Fn(&UploadStep) -> bool) -> bool {
    matches!(request, ApiRequest::UploadValue { step, .. } if condition(step))
}

fn fail_writes(request: &ApiRequest) -> Option<ApiResponse> {
    let error = ApiError::new(ApiErrorKind::Unknown, "the storage is unavailable");
    is_write(request).then_some(ApiResponse::WriteValue(Err(error)))
}

fn task(bytes: usize) -> Task {
    Task::from(TaskSpec::new("work", vec![b'1'; bytes])).worker(true)
}

#[tokio::test]
async fn a_stale_payload_is_uploaded_again_before_its_dependent_is_sent() {
    let existing = TaskId::from_u128(7);
    let repeated = Submitted::Existing { id: existing, state: proto::task::TaskState::Queued };
    let mut results = [Submitted::Refused(value::stale()), repeated].into_iter();
    let node = FakeNode::start(move |request| {
        let ApiRequest::Submit { .. } = request else { return None };
        Some(ApiResponse::Submit(Ok(vec![results.next()?])))
    })
    .await;
    let client = node.client();
    let large = task(LARGE);
    let dependent = task(PAYLOAD_BYTES_MAX).after(large.id());
    let results = client.submit_batch([large.clone(), dependent.clone()]).await.unwrap();
    let ids: Vec<_> = results.into_iter().map(|result| result.unwrap().id()).collect();
    assert_eq!(ids, [existing, dependent.id()]);

    let [first, second, third] = <[_; 3]>::try_from(node.submissions()).unwrap();
    assert_eq!([first.id, second.id], [large.id(); 2]);
    assert_ne!(first.spec.payload, second.spec.payload);
    assert_eq!(Reference::parse(second.spec.payload).unwrap().bytes, LARGE as u64);
    assert_eq!((third.spec.payload.len(), third.spec.rules().after[0].task), (PAYLOAD_BYTES_MAX, existing));
    for Received { connection, request } in &*node.received.lock().unwrap() {
        assert_eq!(*connection == 1, Method::of(request) == Method::Submit, "{request:?}");
    }
}

#[tokio::test]
async fn a_leader_change_restarts_an_upload_a_limited_number_of_times() {
    let stale = |request: &_| is_write(request).then(|| ApiResponse::WriteValue(Err(value::stale())));
    let node = FakeNode::start(stale).await;
    assert!(is_stale(&upload(&node.client(), b"1".to_vec(), "work").await.unwrap_err()));
    let begins = node.count(|request| is_step(request, |step| matches!(step, UploadStep::Begin { .. })));
    assert_eq!(begins, UPLOADS_MAX as usize);
}

#[tokio::test]
async fn only_transfers_leave_a_node_whose_storage_fails() {
    let failing = FakeNode::start(fail_writes).await;
    let working = FakeNode::start(|_| None).await;
    let client = Client::new(format!("{},{}", failing.address, working.address).parse().unwrap());
    client.submit(task(PART_BYTES as usize + 1)).await.unwrap();
    assert_eq!(working.count(is_write), 2);
    assert_eq!((failing.submissions().len(), working.submissions().len()), (1, 0));
}

#[tokio::test]
async fn a_failed_upload_rejects_only_its_task() {
    let node = FakeNode::start(fail_writes).await;
    let client = node.client();
    let binary = Task::from(TaskSpec::new("work", vec![0xff; LARGE])).worker(true);
    let tasks = [task(LARGE), task(1), task(value::VALUE_BYTES_MAX as usize + 1), binary, task(2)];
    let submissions = tasks.map(|task| Submission { id: task.id(), spec: task.into() }).to_vec();
    let mut reported = Vec::new();
    let submitted = client.submit_each(submissions, Duration::from_secs(1), |index, _| reported.push(index));
    let kind = |result| match result {
        Submitted::Refused(error) => Some(error.kind),
        _ => None,
    };
    let kinds: Vec<_> = submitted.await.unwrap().into_iter().map(kind).collect();
    let invalid = Some(ApiErrorKind::Invalid);
    assert_eq!(kinds, [Some(ApiErrorKind::Full), None, invalid, invalid, None]);
    assert_eq!(reported, [0, 1, 2, 3, 4]);
    assert_eq!(node.count(|request| is_step(request, |step| matches!(step, UploadStep::Abort(_)))), 1);
}
