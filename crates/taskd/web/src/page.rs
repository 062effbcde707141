//! Serves the web UI, whose files are embedded in the binary.

use std::hash::{DefaultHasher, Hash, Hasher};

use axum::Router;
use axum::extract::Path;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use headers::{ETag, HeaderMapExt as _, IfNoneMatch};

use crate::problem::Problem;

/// The entry page, which loads the other files.
const INDEX: &str = "index.html";

macro_rules! files {
    ($($name:literal),* $(,)?) => {
        /// The files of the web UI, by name.
        const FILES: &[(&str, &[u8])] = &[$(($name, include_bytes!(concat!("../page/", $name)))),*];
    };
}

files![
    "index.html",
    "style.css",
    "icon.svg",
    "account.js",
    "ansi.js",
    "api.js",
    "app.js",
    "approvals.js",
    "attempts.js",
    "backfill.js",
    "bulk.js",
    "chart.js",
    "cluster.js",
    "command.js",
    "comparison.js",
    "dates.js",
    "effects.js",
    "ensemble.js",
    "events.js",
    "failures.js",
    "find.js",
    "form.js",
    "format.js",
    "frame.js",
    "gates.js",
    "graph.js",
    "jobs.js",
    "journal.js",
    "json.js",
    "keys.js",
    "large.js",
    "layout.js",
    "live.js",
    "maintenance.js",
    "matches.js",
    "messages.js",
    "orders.js",
    "output.js",
    "overview.js",
    "parts.js",
    "periods.js",
    "places.js",
    "problems.js",
    "repair.js",
    "resume.js",
    "rows.js",
    "run.js",
    "schedules.js",
    "states.js",
    "step.js",
    "store.js",
    "tabs.js",
    "task.js",
    "tasks.js",
    "throughput.js",
    "trends.js",
    "upcoming.js",
    "values.js",
    "vip.js",
    "workers.js",
    "workflows.js",
    "zoom.js",
    "vendor/LICENSE",
    "vendor/directive-helpers.js",
    "vendor/directive.js",
    "vendor/directives/repeat.js",
    "vendor/lit-html.js",
    "vendor/uplot/LICENSE",
    "vendor/uplot/uPlot.esm.js",
    "vendor/uplot/uPlot.min.css",
];

pub(crate) fn routes() -> Router {
    Router::new().route("/", get(async |headers: HeaderMap| file(INDEX, &headers))).route(
        "/page/{*name}",
        get(async |Path(name): Path<String>, headers: HeaderMap| file(&name, &headers)),
    )
}

/// Responds with a file, or with 304 if the browser has cached it. Browsers revalidate on every use, so that they never mix files
/// of two releases.
fn file(name: &str, headers: &HeaderMap) -> Response {
    let Some((name, content)) = FILES.iter().find(|(known, _)| *known == name) else {
        return Problem::not_found(format!("web UI file {name:?} not found")).into_response();
    };
    let mut hasher = DefaultHasher::new();
    content.hash(&mut hasher);
    let tag = format!("\"{:016x}\"", hasher.finish());
    let fresh = [(header::CACHE_CONTROL, "no-cache".to_owned()), (header::ETAG, tag.clone())];
    // The comparison is weak: a proxy that compresses the file prefixes its tag with `W/`.
    let condition = headers.typed_get::<IfNoneMatch>().zip(tag.parse::<ETag>().ok());
    if condition.is_some_and(|(condition, tag)| !condition.precondition_passes(&tag)) {
        return (StatusCode::NOT_MODIFIED, fresh).into_response();
    }
    (fresh, [(header::CONTENT_TYPE, media_type(name))], *content).into_response()
}

fn media_type(name: &str) -> &'static str {
    match name.rsplit_once('.').map(|(_, end)| end) {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use proto::TaskId;
    use proto::hint::Hint;
    use proto::message::SNOOZED;

    use super::*;

    #[test]
    fn every_file_of_the_page_is_served() {
        fn list(folder: &Path, found: &mut Vec<String>, root: &Path) {
            for entry in fs::read_dir(folder).unwrap() {
                let path = entry.unwrap().path();
                if path.is_dir() {
                    list(&path, found, root);
                } else if path.file_name().unwrap() != "README.md" {
                    found.push(path.strip_prefix(root).unwrap().to_str().unwrap().to_owned());
                }
            }
        }
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("page");
        let mut there = Vec::new();
        list(&root, &mut there, &root);
        let mut served: Vec<_> = FILES.iter().map(|(name, _)| (*name).to_owned()).collect();
        there.sort();
        served.sort();
        assert_eq!(served, there);
    }

    #[test]
    fn the_page_parses_the_texts_that_the_server_prints() {
        let script = include_str!("../page/messages.js");
        let id = TaskId::from_u128(1);
        for (text, part) in [
            (SNOOZED.to_owned(), SNOOZED),
            (Hint::JobStatus(id).to_string(), "job status "),
            (Hint::Retry(id).to_string(), "task retry "),
            (
                Hint::RetryFrom { run: id, steps: Vec::new(), may_be_done: false }.to_string(),
                "a rollback can restore",
            ),
            (Hint::Signal { gate: id, name: None }.to_string(), "task signal "),
            (Hint::FixWorkflow(id).to_string(), "; see taskd task show "),
            (Hint::UpgradeWorkers(id).to_string(), "; see taskd task show "),
        ] {
            assert!(text.contains(part) && script.contains(part), "{part:?} in {text:?}");
        }
    }
}
