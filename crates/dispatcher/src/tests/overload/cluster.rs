//! A dispatcher on the real log with a small budget, and an archive that never takes a batch.

use std::sync::Arc;
use std::time::Duration;

use clock::TokioClock;
use coord::log::testing::Service;
use coord::log::{LogOptions, Replayed, TaskLog};
use futures::FutureExt;
use futures::future::BoxFuture;
use proto::level::{self, Levels};
use task_store::Retention;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::release_3::Release3Log;
use crate::fenced_log::Fenced;
use crate::storage::{CloseError, Log, OpenError, Opened, Storage};
use crate::tests::{Term, lead_on};

pub(super) const BUDGET: u64 = 1 << 20;
pub(super) const RESERVE: u64 = BUDGET / 8;
pub(super) const ARCHIVE_BACKLOG: u64 = BUDGET / 4;

/// The rules for space in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SpaceRules {
    Current,
    Release3,
}

#[derive(Debug)]
struct Simulated {
    rules: SpaceRules,
    service: Service,
    log: Option<TaskLog>,
}

impl Storage for Simulated {
    fn open(&mut self, _cancel: CancellationToken) -> BoxFuture<'_, Result<Opened, OpenError>> {
        let options = LogOptions {
            segment_bytes_max: 16 * 1024,
            budget_bytes: BUDGET,
            reserve_bytes: RESERVE,
            ..LogOptions::default()
        };
        async move {
            let (log, replayed) = self.service.take_over(options).await.unwrap();
            let Replayed::Whole(live) = replayed else { panic!("there is no standby") };
            let handle = self.log.insert(log).handle();
            let log = Fenced::new(handle.clone(), watch::channel(None).1, failpoints::Failpoints::none());
            let log: Arc<dyn Log> = match self.rules {
                SpaceRules::Current => Arc::new(log),
                SpaceRules::Release3 => Arc::new(Release3Log { log, handle }),
            };
            Ok(Opened { log, live, standby: None, session_timeout: Duration::from_secs(4) })
        }
        .boxed()
    }

    fn close(self: Box<Self>, _within: Duration) -> BoxFuture<'static, Result<(), CloseError>> {
        async { Ok(()) }.boxed()
    }
}

/// Starts a leader without stopping its predecessor, whose unwritten changes are lost.
pub(super) async fn take_over(service: &Service, rules: SpaceRules, clock: TokioClock, epoch: u64) -> Term {
    let storage = Box::new(Simulated { rules, service: service.clone(), log: None });
    lead_on(storage, clock, epoch, &[], |config| {
        // None of the rules may wait for `finish-upgrade`.
        config.levels = watch::channel(Arc::new(Levels { cluster: level::THIRD, members: Vec::new() })).1;
        // Without a budget, retention does not adapt to a full log, so it gets the limit that it would have there.
        let bytes = if rules == SpaceRules::Current { BUDGET / 4 } else { BUDGET / 32 };
        config.retention = Retention { bytes, ..Retention::default() };
        config.archive_backlog_bytes = Some(ARCHIVE_BACKLOG);
        (config.queue_tasks_max, config.rng_seed) = (1_000_000, 1 << 32);
        (config.payload_inline_max, config.append_bytes_max) = (2_048, 12 * 1024);
    })
    .await
}
