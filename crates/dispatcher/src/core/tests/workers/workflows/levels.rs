//! Workflows while the cluster's feature levels are published.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use proto::level::{Levels, SEVENTH};
use tokio::sync::watch;

use super::fixture::{Shop, succeed, workflow};
use crate::ValueLimits;

#[test]
fn decisions_start_while_another_thread_publishes_the_levels() {
    let (sender, receiver) = watch::channel(Arc::new(Levels { cluster: SEVENTH, members: Vec::new() }));
    let leader = thread::spawn(move || {
        let mut shop = Shop::with(|settings| {
            settings.levels = receiver.into();
            settings.values = Some(ValueLimits { bytes_max: 1 << 30, retention_age: Duration::ZERO });
        });
        for _ in 0..200 {
            shop.submit(workflow());
            shop.decide(succeed("1"));
        }
    });
    let publisher = thread::spawn(move || {
        while !sender.is_closed() {
            sender.send_if_modified(|_| false);
            thread::yield_now();
        }
    });
    let began = Instant::now();
    while !publisher.is_finished() {
        assert!(began.elapsed() < Duration::from_secs(60), "the threads have deadlocked");
        thread::sleep(Duration::from_millis(10));
    }
    leader.join().unwrap();
}
