//! Typed services and the typed client, on a node that is embedded in this process.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use proto::task::{AttemptEnd, TaskState, TaskView};
use serde::{Deserialize, Serialize};
use taskd::client::{Client, Handle, Task};
use taskd::service::{Context, Service, TaskError};
use taskd::{Config, Node, NodeHandle};
use tokio::time::timeout;

const SOON: Duration = Duration::from_secs(30);

/// The action that the handler performs.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
enum Order {
    /// Fails permanently.
    Refuse,
    /// Saves a checkpoint and fails, until the checkpoint has reached `steps`.
    Climb { steps: u32 },
    /// Reports progress, and waits to be canceled.
    Wait,
    /// Panics in the first attempt.
    Panic,
    /// Computes a value on a separate thread.
    Compute { up_to: u64 },
    /// Blocks its thread while `Worker::gate` is locked.
    Block,
}

/// The handler's result.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Done {
    attempt: u32,
    epoch: u64,
    value: u64,
}

#[derive(Clone, Default)]
struct Worker {
    runs: Arc<AtomicU32>,
    ended: Arc<AtomicU32>,
    gate: Arc<tokio::sync::Mutex<()>>,
}

impl Service for Worker {
    type Payload = Order;
    type Output = Done;

    async fn run(&self, context: Context, order: Order) -> Result<Done, TaskError> {
        self.runs.fetch_add(1, Ordering::Relaxed);
        let done = |value| Done { attempt: context.attempt(), epoch: context.token().epoch().0, value };
        assert_eq!(context.token().attempt.number, context.attempt());
        match order {
            Order::Refuse => Err(TaskError::permanent("there is no such volume")),
            Order::Climb { steps } => {
                let before: u32 = context.last_checkpoint()?.unwrap_or(0);
                if before < steps {
                    context.checkpoint(&(before + 1))?;
                    return Err(TaskError::retryable(format!("{before} of {steps}")));
                }
                Ok(done(before.into()))
            }
            Order::Wait => {
                context.progress(40, "waiting for the end");
                context.cancelled().await;
                self.ended.fetch_add(1, Ordering::Relaxed);
                context.check()?;
                Ok(done(0))
            }
            Order::Panic if context.attempt() == 1 => panic!("the handler of a test panics on purpose"),
            Order::Panic => Ok(done(7)),
            Order::Block => {
                while self.gate.try_lock().is_err() {
                    std::thread::sleep(Duration::from_millis(10));
                }
                Ok(done(0))
            }
            Order::Compute { up_to } => {
                context.blocking(move || Ok((0..=up_to).sum())).await.map(|sum: u64| done(sum))
            }
        }
    }
}

/// Returns a text of the given length.
struct Text;

impl Service for Text {
    type Payload = [usize; 1];
    type Output = String;

    async fn run(&self, _: Context, [bytes]: [usize; 1]) -> Result<String, TaskError> {
        Ok("x".repeat(bytes))
    }
}

struct Fixture {
    worker: Worker,
    node: NodeHandle,
    client: Client,
    _dir: tempfile::TempDir,
}

impl Fixture {
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config::embedded("n1".parse().unwrap());
        config.node.data_dir = dir.path().to_owned();
        config.node.listen = "127.0.0.1:0".parse().unwrap();
        config.coordination.embedded_listen = "127.0.0.1:0".parse().unwrap();
        config.node.slots = Some(8);
        let worker = Worker::default();
        let mut node = Node::builder(config)
            .service("work", worker.clone())
            .service("text", Text)
            .start()
            .await
            .unwrap();
        timeout(SOON, node.ready()).await.unwrap();
        let client = Client::connect(node.address().parse().unwrap()).await.unwrap();
        Self { worker, node, client, _dir: dir }
    }

    async fn submit(&self, order: &Order) -> Handle<'_> {
        let task = Task::new("work", order).unwrap().retries(3);
        let task = task.backoff(Duration::from_millis(20), Duration::from_millis(20));
        self.client.submit(task).await.unwrap()
    }

    async fn stop(self) {
        self.client.close().await;
        let report = self.node.stop().await;
        assert!(report.is_clean(), "{report:?}");
    }
}

async fn ended(handle: &Handle<'_>) -> TaskView {
    handle.wait_for(SOON).await.unwrap().expect("it ends soon")
}

fn failure(task: &TaskView) -> &str {
    match task.last_end() {
        Some(AttemptEnd::Failed { message } | AttemptEnd::Refused { message }) => message,
        other => panic!("{other:?} of {task:?}"),
    }
}

#[tokio::test]
async fn what_no_attempt_can_do_is_tried_once_and_the_rest_again() {
    let fixture = Fixture::start().await;
    // A payload that does not deserialize never reaches the handler.
    let misspelt = Task::new("work", &serde_json::json!({ "climb": { "stepz": 3 } })).unwrap().retries(3);
    let misspelt = fixture.client.submit(misspelt).await.unwrap();
    let task = ended(&misspelt).await;
    assert_eq!((task.state, task.attempt_count), (TaskState::Failed, 1), "{task:?}");
    let why = failure(&task);
    assert!(why.contains("invalid payload for kind \"work\"") && why.contains("stepz"), "{why}");
    assert_eq!(fixture.worker.runs.load(Ordering::Relaxed), 0);

    let refused = fixture.submit(&Order::Refuse).await;
    let task = ended(&refused).await;
    assert_eq!((task.state, task.attempt_count), (TaskState::Failed, 1), "{task:?}");
    assert_eq!(failure(&task), "there is no such volume");
    assert!(refused.result::<Done>().await.is_err(), "what failed has no result");

    // Each attempt continues from the previous one's checkpoint.
    let climb = fixture.submit(&Order::Climb { steps: 3 }).await;
    let task = ended(&climb).await;
    assert_eq!((task.state, task.attempt_count), (TaskState::Succeeded, 4), "{task:?}");
    let done: Done = climb.result().await.unwrap();
    assert_eq!((done.attempt, done.value), (4, 3));
    assert!(done.epoch > 0, "it was shown its leader's authority: {done:?}");

    // The task exhausts its attempts, and retains the last error.
    let dead = fixture.submit(&Order::Climb { steps: 99 }).await;
    let task = ended(&dead).await;
    assert_eq!((task.state, task.attempt_count), (TaskState::Dead, 4), "{task:?}");
    assert_eq!(failure(&task), "3 of 99");
    fixture.stop().await;
}

#[tokio::test]
async fn a_handler_is_followed_cancelled_and_may_panic() {
    let fixture = Fixture::start().await;
    let waits = fixture.submit(&Order::Wait).await;
    let mut seen = Vec::new();
    let following = waits.follow(SOON, |task| {
        seen.extend(task.progress.as_ref().map(ToString::to_string));
    });
    let cancelling = async {
        // Wait for the progress first, which is sent about once a second.
        timeout(SOON, async {
            while waits.status().await.unwrap().progress.is_none() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        })
        .await
        .unwrap();
        waits.cancel().await.unwrap();
    };
    let (task, ()) = tokio::join!(following, cancelling);
    let task = task.unwrap().expect("it ends soon");
    assert_eq!((task.state, task.attempt_count), (TaskState::Cancelled, 1), "{task:?}");
    assert!(seen.iter().any(|said| said.contains("40") && said.contains("waiting for the end")), "{seen:?}");
    assert_eq!(
        fixture.worker.ended.load(Ordering::Relaxed),
        1,
        "the handler was told, and went on to its end"
    );

    // A panic fails the attempt, not the node.
    let panics = fixture.submit(&Order::Panic).await;
    let task = ended(&panics).await;
    assert_eq!((task.state, task.attempt_count), (TaskState::Succeeded, 2), "{task:?}");
    let first = &task.attempts[0].end;
    assert!(
        matches!(first, Some(AttemptEnd::Failed { message }) if message.contains("panics on purpose")),
        "{first:?}"
    );
    let computed = fixture.submit(&Order::Compute { up_to: 1_000 }).await;
    ended(&computed).await;
    assert_eq!(computed.result::<Done>().await.unwrap().value, 500_500);
    fixture.stop().await;
}

/// The runtime of this test has one thread.
#[tokio::test]
async fn blocked_services_stall_nothing_and_outputs_are_results() {
    let fixture = Fixture::start().await;
    let gate = fixture.worker.gate.lock().await;
    for _ in 0..6 {
        fixture.submit(&Order::Block).await;
    }
    let all_run = async || (fixture.worker.runs.load(Ordering::Relaxed) == 6).then_some(());
    harness::until("the blocked attempts", SOON, all_run).await;

    let task = fixture.submit(&Order::Compute { up_to: 3 }).await;
    ended(&task).await;
    let result = task.status().await.unwrap().result.expect("the leader stores the result");
    assert_eq!(result.as_bytes(), task.output().await.unwrap());

    let job = "[job.sum]\nstep.a = { kind = 'work', worker = false, payload = { compute = { up_to = 3 } } }";
    fixture.client.config_apply(job, None).await.unwrap();
    let run = Task::new("job", &serde_json::json!({})).unwrap().job("sum".parse().unwrap());
    let run = fixture.client.submit(run).await.unwrap();
    ended(&run).await;
    assert_eq!(run.result::<serde_json::Value>().await.unwrap()["a"]["value"], 6);
    drop(gate);
    fixture.stop().await;
}

#[derive(Serialize, Deserialize)]
struct Finish;

impl taskd::worker::Kind for Finish {
    const NAME: &str = "finish";
    type Output = ();
}

#[tokio::test]
async fn results_of_services_do_not_make_their_dependents_fail() {
    let fixture = Fixture::start().await;
    let typed = taskd::worker::Client::new(fixture.node.address()).unwrap();
    let worker = taskd::worker::Worker::new(typed).handler(|_, _: Finish| async { anyhow::Ok(()) });
    let _worker = worker.start().await.unwrap();
    let mut dependent = Task::new("finish", &serde_json::json!({})).unwrap().worker(true);
    for _ in 0..9 {
        let text = fixture.client.submit(Task::new("text", &[250_000]).unwrap()).await.unwrap();
        dependent = dependent.after(text.id());
    }
    let texts =
        "{ kind = 'text', worker = false, payload = [250000], for_each = [1, 2, 3, 4, 5, 6, 7, 8, 9] }";
    let jobs = format!(
        "[job.last]\nstep.a = {texts}\n[job.first]\nstep.a = {texts}\nstep.b = {{ kind = 'finish', after = ['a'] }}"
    );
    fixture.client.config_apply(&jobs, None).await.unwrap();
    let run = |job: &str| Task::new("job", &serde_json::json!({})).unwrap().job(job.parse().unwrap());
    for task in [dependent, run("first"), run("last")] {
        let task = ended(&fixture.client.submit(task).await.unwrap()).await;
        assert_eq!(task.state, TaskState::Succeeded, "{task:?}");
    }
    fixture.stop().await;
}

#[derive(Serialize, Deserialize)]
struct Count(Vec<Option<String>>);

impl taskd::worker::Kind for Count {
    const NAME: &str = "count";
    type Output = usize;
}

#[tokio::test]
async fn a_step_that_uses_an_omitted_result_fails() {
    let fixture = Fixture::start().await;
    let typed = taskd::worker::Client::new(fixture.node.address()).unwrap();
    let count = |_, Count(texts): Count| async move { anyhow::Ok(texts.iter().flatten().count()) };
    let _worker = taskd::worker::Worker::new(typed).handler(count).start().await.unwrap();
    let run = async |items: u32| {
        let items = Vec::from_iter(0..items);
        let job = format!(
            "[job.j]\nstep.a = {{ kind = 'text', worker = false, payload = [250000], for_each = {items:?} }}\n\
             step.b = {{ kind = 'count', after = ['a'], payload = {{ pass = 'result' }} }}"
        );
        fixture.client.config_apply(&job, None).await.unwrap();
        let run = Task::new("job", &serde_json::json!({})).unwrap().job("j".parse().unwrap());
        let run = fixture.client.submit(run).await.unwrap();
        ended(&run).await;
        run.status().await.unwrap()
    };
    let within_limit = run(2).await;
    assert_eq!(within_limit.result.as_deref(), Some(r#"{"b":2}"#), "{within_limit:?}");
    let too_large = run(9).await;
    assert_eq!(too_large.state, TaskState::Failed, "{too_large:?}");
    assert!(format!("{too_large:?}").contains("is no longer stored"), "{too_large:?}");
    fixture.stop().await;
}
