//! Schedules that follow the declarations of their applications' workers.

mod older_sdks;
mod renames;

use std::collections::BTreeMap;

use proto::ScheduleId;
use proto::level::{SEVENTH, SIXTH};
use proto::schedule::{Misfire, ScheduleName, ScheduleOrder, ScheduleSpec, ScheduleView};
use proto::task::TaskSpec;
use proto::worker::{AppDeclaration, SyncResponse};
use task_engine::WorkerSync;
use task_engine::testing::workers::{FENCE_MS, KIND, Worker, task};
use task_engine::testing::{LeaderCore as _, levels};
use task_store::schedule_key;

use super::fixture::Leader;

const OLD: &str = "shop-weekly";
const NEW: &str = "shop-digest";
const OWNER: &str = "token:shop";

/// Longer than a lease, so that the leader has drawn every conclusion.
const SETTLE_MS: u64 = FENCE_MS + 2_000;

/// The code and the credentials of a worker.
#[derive(Clone)]
struct Code {
    principal: &'static str,
    kind: &'static str,
    /// The schedules that the worker applies.
    schedules: Vec<ScheduleName>,
    app: Option<AppDeclaration>,
}

impl Code {
    fn with_app(mut self, change: impl FnOnce(&mut AppDeclaration)) -> Self {
        change(self.app.as_mut().unwrap());
        self
    }
}

/// Returns a version of the app `shop`, with edition 0.7.
fn code(schedules: &[&str]) -> Code {
    let schedules_digest = schedules.join(",");
    let schedules: Vec<ScheduleName> = schedules.iter().map(|name| name.parse().unwrap()).collect();
    let app = AppDeclaration {
        name: "shop".to_owned(),
        entry_point: "main".to_owned(),
        schedules: schedules.clone(),
        schedules_digest,
        pause_undeclared: true,
        ..AppDeclaration::default()
    };
    Code { principal: OWNER, kind: KIND, schedules, app: Some(app) }
}

struct Site {
    leader: Leader,
    workers: BTreeMap<&'static str, (Worker, &'static str)>,
    cron: &'static str,
    misfire: Misfire,
    misfire_grace_ms: u64,
    started: usize,
}

impl Site {
    fn at_level(level: u32) -> Self {
        let leader = Leader::with(|settings| settings.levels = levels(level));
        Self {
            leader,
            workers: BTreeMap::new(),
            cron: "*/5 * * * * *",
            misfire: Misfire::All,
            misfire_grace_ms: ScheduleSpec::GRACE_MS,
            started: 0,
        }
    }

    /// Returns a site whose worker `v1` declares [`OLD`].
    fn deployed() -> Self {
        let mut site = Self::at_level(SEVENTH);
        site.start("v1", &code(&[OLD]));
        site.pass(10_000);
        site
    }

    /// Returns a site where [`NEW`] has replaced [`OLD`].
    fn renamed() -> Self {
        let mut site = Self::deployed();
        site.replace("v1", "v2", &code(&[NEW]));
        assert!(site.view(OLD).paused);
        site
    }

    fn connect(&mut self, name: &'static str, code: &Code) {
        self.started += 1;
        let mut worker = Worker::of(code.principal, &format!("{name}-{}", self.started), 0);
        worker.request.kinds = vec![code.kind.to_owned()];
        worker.request.app = code.app.clone().map(Box::new);
        sync(&mut self.leader, &mut worker, code.principal);
        self.workers.insert(name, (worker, code.principal));
    }

    fn apply(&mut self, code: &Code) {
        for name in &code.schedules {
            let task =
                TaskSpec { kind: code.kind.to_owned(), owner: Some(code.principal.into()), ..task(&[]) };
            let Self { misfire, misfire_grace_ms, .. } = *self;
            let spec =
                Box::new(ScheduleSpec { misfire, misfire_grace_ms, ..ScheduleSpec::new(self.cron, task) });
            let id = ScheduleId::from_u128(schedule_key(name));
            self.execute(ScheduleOrder::Add { name: name.clone(), id, spec, replace: true });
        }
    }

    fn start(&mut self, name: &'static str, code: &Code) {
        self.connect(name, code);
        self.apply(code);
    }

    fn stop(&mut self, name: &str) {
        let (mut worker, principal) = self.workers.remove(name).unwrap();
        worker.request.leaving = true;
        sync(&mut self.leader, &mut worker, principal);
    }

    fn replace(&mut self, old: &str, new: &'static str, code: &Code) {
        self.stop(old);
        self.start(new, code);
        self.pass(SETTLE_MS);
    }

    /// Changes the leader. The worker `name` reaches the new one only after `absent_ms`.
    fn fail_over_without(&mut self, name: &'static str, absent_ms: u64) {
        let slow = self.workers.remove(name).unwrap();
        self.leader.fail_over();
        self.pass(absent_ms);
        self.workers.insert(name, slow);
    }

    fn execute(&mut self, command: ScheduleOrder) {
        self.leader.core.schedule_order(self.leader.now(), command, &mut 1_000_000).unwrap();
        self.leader.commit(usize::MAX);
    }

    fn pass(&mut self, ms: u64) {
        for _ in 0..ms / 100 {
            self.leader.ms += 100;
            let now = self.leader.now();
            if self.leader.ms.is_multiple_of(1_000) {
                for (worker, principal) in self.workers.values_mut() {
                    sync(&mut self.leader, worker, principal);
                }
            }
            let core = &mut self.leader.core;
            core.engine.set_wall(now.wall_ms);
            core.tick(now);
            core.engine.maintain_fences(now);
            core.run_due_controllers(now, &mut 1_000_000);
            self.leader.commit(usize::MAX);
        }
    }

    fn view(&self, name: &str) -> ScheduleView {
        self.leader.core.schedule_view(self.leader.now(), &name.parse().unwrap()).unwrap()
    }

    /// Returns the problems in the status.
    fn reports(&self) -> Vec<String> {
        let work = self.leader.core.stalled_work(self.leader.now()).unwrap_or_default();
        work.undeclared_schedules.into_iter().map(|finding| finding.problem).collect()
    }

    fn other_version(&mut self, name: &str) -> Option<bool> {
        let (worker, principal) = self.workers.get_mut(name).unwrap();
        sync(&mut self.leader, worker, principal).other_version
    }

    fn usable_slots(&self) -> u64 {
        let kinds = self.leader.core.workers(self.leader.now(), false).kinds;
        kinds.iter().find(|view| view.kind == KIND).and_then(|view| view.usable_slots).unwrap()
    }

    #[track_caller]
    fn assert_only_reported(&self, name: &str) {
        assert!(!self.view(name).paused && self.view(name).undeclared.is_some());
        let report = format!("schedule {name} is still active");
        assert!(self.reports().iter().any(|it| it.starts_with(&report)), "{:?}", self.reports());
    }

    /// Returns the ticks of all tasks, in order.
    fn ticks(&self) -> Vec<u64> {
        let origins = self.leader.core.db().iter_scheduled().filter_map(|task| task.spec.origin.as_ref());
        let mut ticks: Vec<_> = origins.map(|origin| origin.tick_ms).collect();
        ticks.sort_unstable();
        ticks
    }

    fn due_ticks(&self) -> Vec<u64> {
        (5_000..=self.leader.ms).step_by(5_000).collect()
    }

    /// Asserts that every tick since the start has exactly one task.
    #[track_caller]
    fn assert_each_tick_ran_once(&self) {
        assert_eq!(self.ticks(), self.due_ticks());
    }
}

fn sync(leader: &mut Leader, worker: &mut Worker, principal: &str) -> SyncResponse {
    worker.request.seq += 1;
    let sync = WorkerSync {
        id: worker.id.clone(),
        principal: Some(principal.into()),
        request: worker.request.clone(),
        bodies: BTreeMap::new(),
        rejected: Default::default(),
        uploads: Default::default(),
    };
    leader.core.begin_sync(leader.now(), sync, leader.log_state).unwrap();
    leader.respond(worker).unwrap()
}

fn pause() -> ScheduleOrder {
    ScheduleOrder::Pause(OLD.parse().unwrap())
}

fn resume() -> ScheduleOrder {
    ScheduleOrder::Resume(OLD.parse().unwrap())
}

#[test]
fn both_schedules_run_until_the_last_declaring_worker_has_left_or_lost_its_lease() {
    let mut site = Site::deployed();
    site.connect("other queue", &Code { kind: "shop.mail", ..code(&[OLD]) });
    site.replace("v1", "v2", &code(&[NEW]));
    assert!(!site.view(OLD).paused && site.reports().is_empty());
    site.workers.remove("other queue");
    site.pass(20_000);
    assert!(!site.view(OLD).paused);
    site.pass(SETTLE_MS);
    assert!(site.view(OLD).paused);
}

#[test]
fn a_leader_change_pauses_nothing_and_keeps_the_reason_for_a_pause() {
    let mut site = Site::deployed();
    site.start("v2", &code(&[]));
    site.fail_over_without("v1", 20_000);
    site.pass(SETTLE_MS);
    assert_eq!(site.view(OLD).counts.tasks, site.leader.ms / 5_000);

    // The next leader never sees the declaring worker.
    site.stop("v1");
    site.leader.fail_over();
    site.pass(SETTLE_MS);
    assert!(site.view(OLD).paused);
    site.leader.fail_over();
    assert!(site.view(OLD).undeclared.is_some());
    site.connect("v1", &code(&[OLD]));
    site.pass(1_000);
    assert!(!site.view(OLD).paused);
}

#[test]
fn the_remaining_workers_learn_that_a_canary_has_gone() {
    let canary = code(&[OLD]).with_app(|app| app.schedules_digest = "changed".to_owned());
    let mut site = Site::deployed();
    site.connect("other queue", &Code { kind: "shop.mail", ..code(&[OLD]) });
    site.connect("other module", &canary.clone().with_app(|app| app.entry_point = "mail".to_owned()));
    site.connect("other caller", &Code { principal: "token:laptop", ..canary.clone() });
    assert_eq!(site.other_version("v1"), Some(false));

    // The canary leaves before the next request of `v1`.
    site.start("canary", &canary);
    site.stop("canary");
    site.pass(2_000);
    assert_eq!(site.other_version("v1"), Some(true));
    site.pass(10_000);
    assert_eq!(site.other_version("v1"), Some(false));

    // A new leader has to wait for the canary, which then crashes.
    site.start("canary", &canary);
    site.leader.fail_over();
    assert_eq!(site.other_version("v1"), None);
    site.pass(10_000);
    assert_eq!([site.other_version("v1"), site.other_version("canary")], [Some(true); 2]);
    site.workers.remove("canary");
    site.pass(SETTLE_MS);
    assert_eq!(site.other_version("v1"), Some(false));

    // A canary comes and goes before a new leader knows all workers.
    site.leader.fail_over();
    assert_eq!(site.other_version("v1"), None);
    site.start("canary", &canary);
    site.stop("canary");
    assert_eq!(site.other_version("v1"), Some(true));
}

#[test]
fn scaling_to_zero_pauses_and_reports_nothing() {
    let mut site = Site::deployed();
    site.stop("v1");
    site.pass(SETTLE_MS);
    assert!(site.reports().is_empty());
    site.assert_each_tick_ran_once();
}

#[test]
fn a_worker_with_a_part_of_the_app_pauses_nothing() {
    let other_module = code(&[]).with_app(|app| app.entry_point = "mail".to_owned());
    let other_queue = code(&[OLD]).with_app(|app| app.other_kinds.push(KIND.to_owned()));
    let cases = [
        (Code { kind: "shop.mail", schedules: Vec::new(), ..other_queue }, false),
        (Code { kind: "shop.mail", ..other_module.clone() }, false),
        (other_module, true),
    ];
    for (part, is_reported) in cases {
        let mut site = Site::deployed();
        site.replace("v1", "part", &part);
        assert_eq!(site.reports().len(), usize::from(is_reported));
        site.assert_each_tick_ran_once();
    }
}

#[test]
fn a_worker_of_another_queue_that_has_loaded_the_task_completes_a_rename() {
    let mut site = Site::deployed();
    site.stop("v1");
    let mail =
        Code { kind: "shop.mail", ..code(&[NEW]) }.with_app(|app| app.other_kinds.push(KIND.to_owned()));
    site.connect("v2", &mail);
    site.apply(&code(&[NEW]));
    site.pass(SETTLE_MS);
    site.assert_each_tick_ran_once();
}

#[test]
fn a_schedule_whose_task_only_some_workers_import_is_never_paused() {
    let mut site = Site::deployed();
    site.start("without the module", &Code { kind: "shop.mail", ..code(&[]) });
    site.stop("v1");
    site.pass(SETTLE_MS);
    site.assert_each_tick_ran_once();
    site.leader.ms += 3_600_000;
    site.pass(SETTLE_MS);
    site.assert_only_reported(OLD);
    assert!(site.reports()[0].ends_with("declares it or defines its task"));
    assert!(site.view(OLD).undeclared.unwrap().contains(&format!("taskd task cancel --schedule {OLD}")));
    assert!(site.usable_slots() > 0, "an autoscaler must start the other workers again");

    site.connect("v1", &code(&[OLD]));
    site.pass(SETTLE_MS);
    assert!(site.reports().is_empty());
}

#[test]
fn a_worker_with_an_older_sdk_prevents_the_pause() {
    let mut site = Site::deployed();
    site.connect("0.6", &Code { kind: "shop.mail", app: None, ..code(&[]) });
    site.connect("other app", &Code { kind: "shopping.mail", app: None, ..code(&[]) });
    site.replace("v1", "v2", &code(&[NEW]));
    site.assert_only_reported(OLD);
    site.stop("0.6");
    site.pass(1_000);
    assert!(site.view(OLD).paused);

    // A rollback to that SDK.
    site.start("0.6", &Code { app: None, ..code(&[OLD]) });
    site.pass(SETTLE_MS);
    assert!(!site.view(OLD).paused);
}

#[test]
fn without_the_edition_or_the_feature_level_a_schedule_is_only_reported() {
    let cases = [
        (SIXTH, code(&[OLD])),
        (SEVENTH, code(&[OLD]).with_app(|app| app.pause_undeclared = false)),
        (SEVENTH, Code { app: None, ..code(&[OLD]) }),
    ];
    for (level, first) in cases {
        let mut site = Site::at_level(level);
        site.start("v1", &first);
        site.replace("v1", "v2", &code(&[NEW]));
        site.assert_only_reported(OLD);
    }
}

#[test]
fn a_rollback_never_ends_an_operators_pause() {
    let mut before = Site::deployed();
    before.execute(pause());
    before.replace("v1", "v2", &code(&[NEW]));
    let mut after = Site::renamed();
    after.execute(pause());
    for mut site in [before, after] {
        assert!(site.reports().is_empty() && site.view(OLD).undeclared.is_none());
        site.replace("v2", "v1", &code(&[OLD]));
        assert!(site.view(OLD).paused);
    }
}

#[test]
fn a_resumed_schedule_keeps_running_until_it_has_been_declared_and_omitted_again() {
    let mut by_operator = Site::deployed();
    by_operator.execute(pause());
    by_operator.replace("v1", "v2", &code(&[NEW]));
    for mut site in [Site::renamed(), by_operator] {
        site.execute(resume());
        site.leader.fail_over();
        site.pass(SETTLE_MS);
        site.assert_only_reported(OLD);
        site.replace("v2", "v1", &code(&[OLD]));
        site.replace("v1", "v2", &code(&[NEW]));
        assert!(site.view(OLD).paused);
    }
}

#[test]
fn apps_whose_names_are_prefixes_of_each_other_are_independent() {
    const LONG: &str = "shop-eu-digest";
    for (name, kind) in [("shop-eu", "shop-eu.charge"), ("shop.eu", "shop.eu.charge")] {
        let long = |schedules| Code { kind, ..code(schedules) }.with_app(|app| app.name = name.to_owned());
        let mut site = Site::deployed();
        site.start("long", &long(&[LONG]));
        site.stop("long");
        site.pass(SETTLE_MS);
        assert!(!site.view(LONG).paused && site.reports().is_empty());
        site.replace("v1", "long", &long(&[]));
        assert!(site.view(LONG).paused && !site.view(OLD).paused);
        assert_eq!(site.reports().len(), 1);
    }
}

#[test]
fn another_principal_with_the_same_app_name_neither_pauses_nor_resumes() {
    let stranger = |schedules| Code { principal: "token:laptop", ..code(schedules) };
    let mut site = Site::deployed();
    site.replace("v1", "laptop", &stranger(&[]));
    site.assert_each_tick_ran_once();

    let mut site = Site::renamed();
    site.connect("laptop", &stranger(&[OLD]));
    site.pass(SETTLE_MS);
    assert!(site.view(OLD).paused);

    // Without any of the app's kinds, it cannot prevent a pause either.
    let mut site = Site::deployed();
    site.connect("laptop", &Code { kind: "mail.send", ..stranger(&[OLD]) });
    site.replace("v1", "v2", &code(&[NEW]));
    assert!(site.view(OLD).paused);
}

#[test]
fn the_last_schedule_of_an_app_is_paused_long_before_its_next_tick() {
    let mut site = Site { cron: "@yearly", ..Site::at_level(SEVENTH) };
    site.start("v1", &code(&[OLD]));
    site.replace("v1", "v2", &code(&[]));
    assert!(site.view(OLD).paused);
    site.execute(ScheduleOrder::Remove(OLD.parse().unwrap()));
    assert!(site.reports().is_empty());
}

#[test]
fn a_schedule_is_not_paused_while_its_replacement_is_rejected() {
    let mut site = Site::deployed();
    site.stop("v1");
    site.connect("v2", &code(&[NEW]));
    site.pass(SETTLE_MS);
    site.assert_only_reported(OLD);
}
