//! Records the behavior of a release. `tests/released/README.md` describes when to run it.

use std::fs;

use super::release::Release;
use super::session::play;
use super::stored::{Seen, Stored, outputs};
use super::{answers, archive, flags, metrics};

/// The environment variable that names the release to record.
const RECORD: &str = "TASKD_RECORD";

/// Number of sessions that are compared, so that timing-dependent fields differ in at least one.
const SESSIONS: usize = 6;

#[tokio::test]
#[ignore = "writes down what a release does, below tests/released/"]
async fn record() {
    let name = std::env::var(RECORD).unwrap_or_else(|_| panic!("{RECORD} names no release"));
    let release = Release::all().into_iter().find(|release| release.name() == name).unwrap();
    let program = release.program();
    let write = |file: &str, text: String| fs::write(release.path(file), text).unwrap();

    write("flags.txt", flags::render(&flags::walk(&program).await));

    write("metrics.txt", metrics::render(&metrics::exported(&release, &program).await));

    let mut stored = Stored::unpack(&release, &program);
    stored.start(&release, true).await;
    let mut seen = Seen::of(&program, &stored.address, &stored.coordination).await;
    seen.outputs = outputs(&program, &stored.address, &seen).await;
    write("seen.json", format!("{}\n", serde_json::to_string_pretty(&seen).unwrap()));
    write("history.json", format!("{:#}\n", archive::history(&program, &stored).await));

    let mut sessions = Vec::new();
    for _ in 0..SESSIONS {
        sessions.push(play(&release, &program, &program).await);
    }
    let merged = (0..sessions[0].len()).map(|n| {
        let answers: Vec<_> = sessions.iter().map(|session| session[n].clone()).collect();
        answers::merge(&answers)
    });
    write("answers.txt", answers::render(&merged.collect::<Vec<_>>()));
}
