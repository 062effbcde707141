//! Checks the request body parser on arbitrary input, for the fuzz target in `tests/fuzz` and the test below.

use std::convert::Infallible;

use axum::body::Body;
use listener::Budget;
use serde_json::Value;
use task_spec::raw::compact;

use crate::api::parse::{self, Tasks};
use crate::problem::Problem;
use crate::read::{json, receive};

/// The body size limit in this check. It exceeds the threshold for large bodies, so that both paths are covered.
const BYTES_MAX: usize = 2 * Budget::SMALL_BYTES_MAX;

/// Checks one input. Its first byte selects the framing and the rest is the body.
///
/// # Panics
/// The body is not read exactly, an error message is long, a compacted payload changes its meaning, or a task that was accepted
/// is read differently from the JSON that the API prints for it.
pub fn check(input: &[u8]) {
    let Some((framing, sent)) = input.split_first() else { return };
    let body = match usize::from(framing % 8) {
        0 => Body::from(sent.to_vec()),
        size => {
            let chunks: Vec<_> =
                sent.chunks(size.pow(4)).map(|chunk| Ok::<_, Infallible>(chunk.to_vec())).collect();
            Body::from_stream(futures::stream::iter(chunks))
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    let bytes = match runtime.block_on(receive(body, BYTES_MAX, &Budget::default(), "caller")) {
        Ok((bytes, _)) => bytes,
        Err(problem) => return assert!(problem.status() == 413 && sent.len() > BYTES_MAX, "{problem:?}"),
    };
    assert!(bytes == sent && bytes.len() <= BYTES_MAX);
    let json = match json(&bytes) {
        Ok(json) => json,
        Err(problem) => return rejected(&problem),
    };
    if let Ok(value) = serde_json::from_str::<Value>(json.get()) {
        let compact = compact(json).expect("valid JSON is compacted");
        assert!(compact.len() <= json.get().len());
        assert_eq!(serde_json::from_slice::<Value>(&compact).expect("the result is JSON"), value);
    }
    if let Err(problem) = parse::schedule(json) {
        rejected(&problem);
    }
    let tasks = match parse::tasks(json, None) {
        Ok(Tasks::One(task)) => vec![*task],
        Ok(Tasks::Several(graph)) => graph.items.into_iter().map(|item| Ok(item.submission)).collect(),
        Err(problem) => return rejected(&problem),
    };
    assert!(tasks.len() <= proto::BATCH_TASKS_MAX);
    for task in tasks.into_iter().flatten().filter(|task| task.spec.check().is_ok()) {
        let printed = serde_json::value::to_raw_value(&task.spec).expect("a task is JSON");
        assert_eq!(parse::task(&printed, Some(task.id), None), Ok(Ok(task)));
    }
}

fn rejected(problem: &Problem) {
    assert!(problem.status() == 400 && (1..1_100).contains(&problem.detail.len()), "{problem:?}");
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn bodies_are_read_or_rejected() {
        let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fuzz/corpus/http_body");
        let mut tried = 0;
        for entry in std::fs::read_dir(corpus).unwrap() {
            let path = entry.unwrap().path();
            eprintln!("{}", path.display());
            check(&std::fs::read(path).unwrap());
            tried += 1;
        }
        assert!(tried >= 5, "{tried}");
        for (framing, length) in [(0, BYTES_MAX), (0, BYTES_MAX + 1), (7, BYTES_MAX), (7, BYTES_MAX + 1)] {
            check(&[vec![framing], vec![b' '; length]].concat());
        }
    }
}
