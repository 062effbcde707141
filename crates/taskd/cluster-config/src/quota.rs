//! `[quota.KIND]`: limits for all tasks of a kind.

use std::collections::BTreeMap;

use proto::operate::Quota;
use sections::{Problems, Section};

use crate::keys::Keys;

const WANTED: &str = "a table such as [quota.exec]";

pub(crate) fn take(root: &mut Section<'_, '_>, problems: &mut Problems<'_>) -> BTreeMap<String, Quota> {
    let all = root.take("quota").and_then(|field| field.table(problems, WANTED));
    let mut quotas = BTreeMap::new();
    for (kind, span, field) in all.iter().flat_map(Section::entries) {
        if let Err(what) = proto::operate::check_kind(kind) {
            problems.add(&span, field.key.clone(), what);
        }
        let Some(mut section) = field.table(problems, WANTED) else { continue };
        let before = problems.count();
        let mut keys = Keys { section: &mut section, problems };
        let quota = Quota {
            running: keys.number("running", 1, u32::MAX),
            per_node: keys.number("per_node", 1, u32::MAX),
            queued: keys.large("queued", 0),
            bytes: keys.size("bytes"),
        };
        section.end(problems);
        if quota == Quota::default() && problems.count() == before {
            let what = "no limit is set: set running, per_node, queued or bytes, or remove the section";
            problems.add(&span, field.key.clone(), what);
        }
        quotas.insert(kind.to_owned(), quota);
    }
    quotas
}
