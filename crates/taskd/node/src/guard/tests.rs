//! Tests that the guard passes permitted calls and denies the others. The server behind it has one task, owned by root.

mod jobs;

use std::sync::Arc;
use std::time::Duration;

use access::{Caller, Role, Rules, SsoUser, User};
use audit::{Limits, Writer};
use clock::{BootClock, ManualClock};
use proto::api::{ApiRequest, ApiResponse, Via};
use proto::task::TaskView;
use serde_json::json;
use tarpc::server::Serve;
use tempfile::TempDir;

use super::{Bearer, Gate, Guard, Hop, Mode};
use crate::config::Config;

const TASK: &str = "0123456789abcdef0123456789abcdef";

fn task() -> TaskView {
    let payload = br#"{"argv":["backup","s3cret"]}"#;
    let spec = json!({ "kind": "exec", "payload": payload, "owner": "user:root" });
    let view = json!({ "id": TASK, "revision": 1, "spec": spec, "state": "queued", "submitted_ms": 1, "attempt_count": 0, "attempts": [] });
    serde_json::from_value(view).unwrap()
}

/// A node with these rules, and its audit log.
struct Scene {
    gate: Gate,
    audit: Writer,
    _dir: TempDir,
}

impl Scene {
    async fn new(mode: Mode) -> Self {
        let config = Config::new("n1".parse().unwrap(), "zk:2181");
        let dir = tempfile::tempdir().unwrap();
        let audit = Writer::start(
            "n1".parse().unwrap(),
            dir.path().to_owned(),
            BootClock::shared(),
            Limits::default(),
        );
        Self { gate: Gate::new(mode, &config).await, audit: audit.unwrap(), _dir: dir }
    }

    fn guard(
        &self,
        caller: Caller,
        hop: Hop,
    ) -> Guard<impl Serve<Req = ApiRequest, Resp = ApiResponse> + Clone + use<>> {
        let inner = tarpc::server::serve(|_, request| async move {
            Ok(match request {
                ApiRequest::Cancel { .. } => ApiResponse::Cancel(Ok(task())),
                _ => ApiResponse::Show(Ok(task())),
            })
        });
        let named = audit::Caller { who: caller.to_string(), from: "http".to_owned() };
        Guard::new(inner, self.gate.clone(), self.audit.audit(), (caller, named), false).over(hop)
    }
}

/// Returns the task's payload as the caller sees it, or the message of the denial.
async fn query(
    guard: &Guard<impl Serve<Req = ApiRequest, Resp = ApiResponse> + Clone>,
    cancel: bool,
) -> Result<String, String> {
    let (via, id) = (Via::Client, TASK.to_owned());
    let request = if cancel { ApiRequest::Cancel { via, id } } else { ApiRequest::Show { via, id } };
    match guard.clone().serve(tarpc::context::current(), request).await.unwrap() {
        ApiResponse::Show(answer) | ApiResponse::Cancel(answer) => {
            answer.map(|task| String::from_utf8(task.spec.payload).unwrap()).map_err(|error| error.message)
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn what_is_roots_is_not_for_everybody_behind_a_proxy() {
    let scene = Scene::new(Mode::Private).await;
    let itself = scene.guard(Caller::User(User::root()), Hop::Direct);
    assert!(query(&itself, false).await.unwrap().contains("s3cret"));
    assert!(query(&itself, true).await.is_ok());

    let behind = scene.guard(Caller::User(User::root()), Hop::PerhapsProxy);
    assert_eq!(behind.role(), Role::Reader);
    let seen = query(&behind, false).await.unwrap();
    assert!(seen.contains("backup") && !seen.contains("s3cret"), "{seen}");
    let refused = query(&behind, true).await.unwrap_err();
    assert!(refused.contains("proxies run as root"), "{refused}");
}

#[tokio::test]
async fn an_open_node_is_not_open_to_strangers_over_https() {
    let scene = Scene::new(Mode::Open).await;
    let caller = || Caller::Elsewhere([192, 0, 2, 1].into());
    assert!(query(&scene.guard(caller(), Hop::PerhapsProxy), true).await.is_ok());
    let stranger = scene.guard(caller(), Hop::Stranger);
    for cancel in [false, true] {
        let refused = query(&stranger, cancel).await.unwrap_err();
        assert!(refused.contains("access.file"), "{refused}");
    }
}

#[tokio::test]
async fn a_reload_ends_the_open_requests_of_a_proxys_user() {
    let (secret, sha256) = access::new_token([7; 32]);
    let rules = format!(
        "operator = 'sso:ada'\ndenied = []\nproxy = {{ token = 'nginx', user_header = 'X-User' }}\n\
         token.nginx.sha256 = '{sha256}'\ntoken.other.sha256 = '{}'",
        "0".repeat(64)
    );
    let mode = |rules: &str| Mode::File("rules".into(), Box::new(Rules::parse(rules).unwrap()));
    let scene = Scene::new(mode(&rules)).await;
    let ada = Caller::Sso(SsoUser { name: "ada".to_owned(), groups: [].into() });
    let guard = scene.guard(ada, Hop::Token(Bearer { secret, clock: BootClock::shared() }));
    assert!(query(&guard, true).await.is_ok());
    for (old, new, message) in [
        ("[]", "'sso:ada'", "deny list"),
        ("[]", "'token:nginx'", "no longer accept this proxy"),
        ("'nginx'", "'other'", "no longer accept this proxy"),
        (sha256.as_str(), "1".repeat(64).as_str(), "unknown token"),
    ] {
        scene.gate.set(mode(&rules.replace(old, new)));
        let denial = query(&guard, false).await.unwrap_err();
        assert!(denial.contains(message), "{denial}");
    }
}

#[tokio::test]
async fn a_token_that_lapses_ends_what_has_begun_with_it() {
    let (secret, sha256) = access::new_token([7; 32]);
    let rules =
        format!("operator = ['token:ci']\n[token.ci]\nsha256 = '{sha256}'\nexpires = '1970-01-01T00:01:00Z'");
    let scene = Scene::new(Mode::File("rules".into(), Box::new(Rules::parse(&rules).unwrap()))).await;
    let clock = ManualClock::default();
    let token = Bearer { secret, clock: Arc::new(clock.clone()) };
    let guard = scene.guard(Caller::Token("ci".to_owned()), Hop::Token(token));
    assert!(query(&guard, false).await.is_ok());
    clock.advance(Duration::from_secs(60));
    let refused = query(&guard, false).await.unwrap_err();
    assert!(refused.contains("has expired"), "{refused}");
}

#[tokio::test]
async fn a_webhook_can_only_start_its_own_job() {
    let rules =
        "operator = 'user:*'\nwebhook.push = { job = 'deploy', scheme = 'github', secret_file = '/s' }";
    let scene = Scene::new(Mode::File("rules".into(), Box::new(Rules::parse(rules).unwrap()))).await;
    let guard = scene.guard(Caller::Webhook("push".to_owned()), Hop::Direct);
    assert!(query(&guard, false).await.unwrap_err().contains("can only start its job"));
    for (webhook, job, expected) in
        [("push", "deploy", true), ("push", "wipe", false), ("tag", "deploy", false)]
    {
        let delivery = json!({ "webhook": webhook, "body": [] });
        let request = json!({ "id": TASK, "job": job, "digest": "", "delivery": delivery });
        let request = ApiRequest::DeliverWebhook {
            via: Via::Client,
            request: serde_json::from_value(request).unwrap(),
        };
        let response = guard.clone().serve(tarpc::context::current(), request).await.unwrap();
        assert_eq!(proto::api::failure(&response).is_none(), expected, "{webhook} {job}");
    }
}
