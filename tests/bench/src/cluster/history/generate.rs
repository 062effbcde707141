//! Writes a large archive in the format of `docs/reference/archive-format.md`, from rows that a real node has written.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use harness::cluster::{Cluster, STOP_WITHIN};
use harness::{Interrupt, http, process};
use serde_json::{Value, json};
use tooling::shell;

use super::WITHIN;
use crate::cluster::requests::{has_archived, status, taskd};

/// The time between two records. Five million records span 17 days.
const SPACING_MS: u64 = 300;
const BLOCK_RECORDS: u64 = 250;
const FILE_RECORDS: u64 = 2_500;
const WRITERS: u64 = 2;
/// The number of jobs. One record in a hundred is a run of one of them.
pub(super) const JOBS: u64 = 50;
/// The number of rare words.
pub(super) const WORDS: u64 = 200;
/// The number of names that contain each rare word. They are spread over the whole history, whatever its size.
pub(super) const WORD_RECORDS: u64 = 10;

/// The name of the template tasks and of the template job.
const NAME: &str = "template";

/// The kind of the template of worker tasks.
const WORKER_KIND: &str = "shop.refund";

/// The tasks of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mix {
    /// Runs, commands and no-ops, each with a name.
    Named,
    /// Worker tasks without names, each with its [`customer`] among its arguments.
    Workers,
}

/// A generated history.
#[derive(Clone, Copy, Debug)]
pub(super) struct History {
    pub(super) records: u64,
    first_ms: u64,
}

impl History {
    pub(super) fn finished_ms(self, record: u64) -> u64 {
        self.first_ms + record * SPACING_MS
    }
}

/// Returns a pseudorandom number for each input (SplitMix64).
pub(super) fn scramble(number: u64) -> u64 {
    let mixed = number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

pub(super) fn id(record: u64) -> String {
    format!("{:016x}{:016x}", scramble(record), scramble(!record))
}

pub(super) fn customer(record: u64) -> String {
    format!("customer-{record:07}")
}

/// Returns one of the rare words.
pub(super) fn word(number: u64) -> String {
    scramble(number).to_le_bytes().map(|byte| char::from(b'a' + byte % 26)).iter().collect()
}

/// A row, split at the places of its ID, name and times.
#[derive(Debug)]
struct Template(Vec<(String, Option<char>)>);

const ID: char = '\u{1}';
const LABEL: char = '\u{2}';
const TIME: char = '\u{3}';

impl Template {
    /// Converts the first row that `is_wanted` accepts.
    fn find(rows: &str, is_wanted: impl Fn(&Value) -> bool) -> Result<Self> {
        let mut parsed = rows.lines().filter_map(|line| Some((line, serde_json::from_str(line).ok()?)));
        let (line, row) =
            parsed.find(|(_, row)| is_wanted(row)).context("a template task is not archived")?;
        let id = row["id"].as_str().context("a row has no ID")?;
        let mut text = line.replace(id, &ID.to_string()).replace(NAME, &LABEL.to_string());
        for time in
            line.split([':', ',', '[', ']', '}']).filter(|it| it.len() == 13 && it.parse::<u64>().is_ok())
        {
            text = text.replace(time, &TIME.to_string());
        }
        let pieces = text.split_inclusive([ID, LABEL, TIME]).map(|piece| {
            match piece.strip_suffix([ID, LABEL, TIME]) {
                Some(before) => (before.to_owned(), piece.chars().last()),
                None => (piece.to_owned(), None),
            }
        });
        Ok(Self(pieces.collect()))
    }

    fn write(&self, to: &mut String, id: &str, name: &str, time: &str) {
        for (text, place) in &self.0 {
            to.push_str(text);
            to.push_str(match *place {
                Some(ID) => id,
                Some(LABEL) => name,
                Some(_) => time,
                None => "",
            });
        }
        to.push('\n');
    }
}

#[derive(Debug)]
struct Generator {
    mix: Mix,
    history: History,
    /// The cluster's `tasks` directory.
    dir: PathBuf,
    noop: Template,
    command: Template,
    failure: Template,
    run: Template,
    worker: Template,
}

/// Replaces the tasks in the archive of a single node with generated ones. The node is stopped afterward, and has no index.
pub(super) fn fill(cluster: &mut Cluster, archive: &Path, records: u64, mix: Mix) -> Result<History> {
    cluster.start(Duration::from_secs(60))?;
    let file = cluster.dir().join("cluster.toml");
    fs::write(&file, format!("[job.{NAME}.step]\nonly = {{ kind = 'noop' }}\n"))?;
    taskd(cluster, &["config", "apply", &file.to_string_lossy()])?;
    taskd(cluster, &["job", "run", NAME])?;
    for task in [["--kind", "noop"], ["--", "true"], ["--", "false"]] {
        taskd(cluster, &[&["task", "submit", "--name", NAME], &task[..]].concat())?;
    }
    run_worker_task(cluster.nodes[0].http())?;
    let archived = || Ok(has_archived(&status(&cluster.nodes[0])?, 6)?.then_some(()));
    cluster.interrupt.poll("the templates to be archived", WITHIN, archived)?;
    let dir = archive
        .join(status(&cluster.nodes[0])?["cluster"].as_str().context("the cluster has no ID")?)
        .join("tasks");
    cluster.stop_nodes(STOP_WITHIN)?;
    let rows = process::run(Command::new("sh").args(["-c", "gzip -dc */*.gz"]).current_dir(&dir), "")?;
    removal::remove(&dir)?;
    removal::remove(cluster.nodes[0].data_dir.join("archive-index"))?;

    let now_ms = u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis())?;
    let generator = Generator {
        mix,
        history: History { records, first_ms: now_ms - 3_600_000 - records * SPACING_MS },
        dir,
        noop: Template::find(&rows, |row| row["kind"] == "noop" && row["run"].is_null())?,
        command: Template::find(&rows, |row| row["kind"] == "exec" && row["state"] == "succeeded")?,
        failure: Template::find(&rows, |row| row["state"] == "failed")?,
        run: Template::find(&rows, |row| row["is_run"] == true)?,
        worker: Template::find(&rows, |row| row["kind"] == WORKER_KIND)?,
    };
    thread::scope(|scope| {
        let (generator, interrupt) = (&generator, &cluster.interrupt);
        let start = |writer| {
            let scratch = cluster.dir().join(format!("blocks-{writer}"));
            scope.spawn(move || generator.write_files(writer, &scratch, interrupt))
        };
        Vec::from_iter((0..WRITERS).map(start)).into_iter().try_for_each(shell::join)
    })?;
    Ok(generator.history)
}

/// Submits the template of worker tasks, and runs it as a worker.
fn run_worker_task(node: &str) -> Result<()> {
    let post = |path: &str, body: &Value| -> Result<Value> {
        Ok(serde_json::from_str(&http::post(node, path, &body.to_string())?)?)
    };
    let payload = json!({ "args": [NAME, 1999], "kwargs": { "currency": "EUR" } });
    post("/v1/tasks", &json!({ "kind": WORKER_KIND, "worker": true, "retries": 5, "payload": payload }))?;
    let path = format!("/v1/workers/{:032x}/sync", 1);
    let mut sync = json!({ "name": "w", "kinds": [WORKER_KIND], "slots": 1, "wait_ms": 1_000 });
    for seq in 1..60 {
        sync["seq"] = seq.into();
        if let Some(start) = post(&path, &sync)?["starts"].get(0) {
            sync["ends"] = json!([{ "attempt": start["attempt"], "outcome": "succeeded" }]);
            (sync["seq"], sync["leaving"]) = (json!(seq + 1), json!(true));
            return post(&path, &sync).map(drop);
        }
    }
    bail!("the template of worker tasks did not start")
}

impl Generator {
    /// Writes one writer's share of the files.
    fn write_files(&self, writer: u64, scratch: &Path, interrupt: &Interrupt) -> Result<()> {
        fs::create_dir(scratch)?;
        let records = self.history.records;
        for file in (0..records.div_ceil(FILE_RECORDS)).filter(|file| file % WRITERS == writer) {
            interrupt.check()?;
            let range = file * FILE_RECORDS..records.min((file + 1) * FILE_RECORDS);
            // gzip writes one member for each of its input files.
            let mut gzip = Command::new("gzip");
            gzip.args(["-1", "--no-name", "--stdout"]);
            for (block, first) in range.clone().step_by(BLOCK_RECORDS as usize).enumerate() {
                let (mut rows, path) = (String::new(), scratch.join(block.to_string()));
                (first..range.end.min(first + BLOCK_RECORDS))
                    .for_each(|record| self.write_row(&mut rows, record));
                fs::write(&path, rows)?;
                gzip.arg(path);
            }
            let at_ms = self.history.finished_ms(range.end);
            let day =
                process::run(Command::new("date").args(["-u", "+%F", &format!("-d@{}", at_ms / 1_000)]), "")?;
            let dir = self.dir.join(day.trim());
            fs::create_dir_all(&dir)?;
            let status =
                gzip.stdout(File::create(dir.join(format!("{at_ms}-epoch_1.jsonl.gz")))?).status()?;
            ensure!(status.success(), "gzip failed ({status})");
        }
        Ok(())
    }

    /// Writes a worker task, or else a run (1%), a failed command (1%), a successful command (8%) or a no-op with a unique name.
    fn write_row(&self, to: &mut String, record: u64) {
        let word_every = self.history.records / (WORDS * WORD_RECORDS);
        let (template, name) = match record % 100 {
            _ if self.mix == Mix::Workers => (&self.worker, customer(record)),
            _ if record % word_every == 1 && record / word_every < WORDS * WORD_RECORDS => {
                (&self.command, format!("import-{}-{record}", word(record / word_every % WORDS)))
            }
            0 => (&self.run, format!("job-{}", record / 100 % JOBS)),
            2 => (&self.failure, format!("backup-{record}")),
            3..11 => (&self.command, format!("import-{record}")),
            _ => (&self.noop, format!("thumbnail-{record}")),
        };
        template.write(to, &id(record), &name, &self.history.finished_ms(record).to_string());
    }
}
