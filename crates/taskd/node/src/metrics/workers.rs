//! The gauges of external workers and their backlog.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use instruments::OTHER;
use ordered::OrderByKey as _;
use proto::worker::{KindView, OutboxView, WorkerList};

use super::snapshot::{Gauge, by, number, one};

/// Upper bound on the kinds that have their own label value.
const KINDS_MAX: usize = 500;

/// Upper bound on the outboxes that have their own label value.
const OUTBOXES_MAX: usize = 100;

/// Returns the gauges. They exist for each kind that has a worker or an unfinished task.
pub(super) fn gauges(list: &WorkerList) -> Vec<Gauge> {
    let kinds = bounded(&list.kinds);
    let outboxes = &list.outboxes;
    let by_kind = |name, help, value: fn(&KindView) -> u64| {
        by(name, help, "kind", kinds.iter().map(|kind| (&kind.kind, number(value(kind)))))
    };
    vec![
        one("workers", "Number of worker sessions", Some(number(list.total))),
        by_kind("worker_kind_workers", "Number of ready workers that run the kind", |kind| kind.workers),
        by_kind("worker_kind_slots", "Number of slots of the ready workers that run the kind", |kind| {
            kind.slots
        }),
        by_kind(
            "worker_kind_queued",
            "Number of worker tasks that are ready to start or waiting for a retry",
            |kind| kind.queued,
        ),
        by_kind("worker_kind_running", "Number of running worker tasks", |kind| kind.running),
        by_kind(
            "worker_kind_usable_slots",
            "Number of slots of the worker tasks that are running, or could start now with enough workers",
            |kind| kind.usable_slots.unwrap_or(0),
        ),
        by_kind(
            "worker_kind_oldest_seconds",
            "Age of the oldest worker task that is ready to start or waiting for a retry",
            |kind| kind.oldest_ms.unwrap_or(0) / 1_000,
        ),
        by_kind("worker_kind_paused", "1 if an operator has paused the kind", |kind| {
            u64::from(kind.paused.is_some())
        }),
        by(
            "relay_lag_seconds",
            "Time for which the oldest due row of the outbox has waited for a relay",
            "outbox",
            by_outbox(outboxes, |outbox| outbox.lag_ms).map(|(outbox, ms)| (outbox, number(ms) / 1e3)),
        ),
        by(
            "relay_invalid_rows",
            "Number of rows that the outbox retains with an error",
            "outbox",
            by_outbox(outboxes, |outbox| outbox.invalid).map(|(outbox, rows)| (outbox, number(rows))),
        ),
        by(
            "outbox_stalled",
            "1 if the outbox has no relay, cannot be read or makes no progress",
            "outbox",
            by_outbox(outboxes, |outbox| Some(outbox.stalled.is_some().into()))
                .map(|(outbox, is_stalled)| (outbox, number(is_stalled))),
        ),
    ]
}

/// Returns the highest known value of the outboxes of each name. Outboxes beyond the limit share the label `other`.
fn by_outbox(
    outboxes: &[OutboxView],
    value: fn(&OutboxView) -> Option<u64>,
) -> impl Iterator<Item = (&str, u64)> {
    let mut highest: BTreeMap<&str, Option<u64>> = BTreeMap::new();
    for outbox in outboxes {
        let has_label = highest.len() < OUTBOXES_MAX || highest.contains_key(&*outbox.name);
        let known = highest.entry(if has_label { &outbox.name } else { OTHER }).or_default();
        *known = value(outbox).max(*known);
    }
    highest.into_iter().filter_map(|(name, value)| Some((name, value?)))
}

/// Keeps the kinds with the most tasks, and sums up the rest as `other`. A kind with that name is part of the sum.
fn bounded(kinds: &[KindView]) -> Vec<KindView> {
    let mut kinds = kinds.to_vec();
    kinds.order_by_key(|kind| (kind.kind == OTHER, Reverse(kind.queued + kind.running)));
    let rest = kinds.split_off(kinds.len().min(KINDS_MAX));
    let other = rest.into_iter().reduce(|sum, kind| KindView {
        workers: sum.workers + kind.workers,
        slots: sum.slots + kind.slots,
        queued: sum.queued + kind.queued,
        running: sum.running + kind.running,
        usable_slots: sum.usable_slots.zip(kind.usable_slots).map(|(sum, slots)| sum + slots),
        oldest_ms: sum.oldest_ms.max(kind.oldest_ms),
        paused: sum.paused.or(kind.paused),
        ..sum
    });
    kinds.extend(other.map(|sum| KindView { kind: OTHER.to_owned(), ..sum }));
    kinds
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outboxes_have_one_value_each_and_bounded_labels() {
        let outbox =
            |n: u64| OutboxView { name: format!("db{}", n / 2), lag_ms: Some(n), ..OutboxView::default() };
        let outboxes: Vec<_> = (0..300).map(outbox).collect();
        let lags: BTreeMap<_, _> = by_outbox(&outboxes, |outbox| outbox.lag_ms).collect();
        assert_eq!((lags.len(), lags["db0"], lags[OTHER]), (101, 1, 299));
    }

    #[test]
    fn the_kinds_with_the_fewest_tasks_share_one_label() {
        let kind = |kind: String, queued| KindView {
            kind,
            queued,
            usable_slots: Some(queued),
            ..KindView::default()
        };
        let mut kinds: Vec<_> = (1..=502).map(|queued| kind(format!("k{queued}"), queued)).collect();
        kinds.push(kind(OTHER.to_owned(), 1_000));
        let kinds = bounded(&kinds);
        assert_eq!((kinds.len(), &kinds[0].kind[..]), (501, "k502"));
        assert_eq!(kinds[500], kind(OTHER.to_owned(), 1_003));
    }
}
