//! Derives the names of nodes and services.

use std::path::Path;

use proto::NodeId;

use crate::report::Report;
use crate::{Error, File};

/// The maximum length of a derived name, which leaves room for a suffix in a DNS label.
const NAME_BYTES_MAX: usize = 58;

/// Converts text to a DNS label: `VI_1` becomes `vi-1`. The result is empty if the text has no ASCII letter or digit.
pub(crate) fn label(text: &str) -> String {
    let parts = text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|part| !part.is_empty());
    let mut label = parts.collect::<Vec<_>>().join("-").to_ascii_lowercase();
    label.truncate(NAME_BYTES_MAX);
    label.trim_end_matches('-').to_owned()
}

/// Returns `name`, with a numeric suffix if `taken` already has it, and adds the result to `taken`.
pub(crate) fn unique(name: &str, taken: &mut Vec<String>) -> String {
    let mut candidate = name.to_owned();
    let mut number = 1;
    while taken.contains(&candidate) {
        number += 1;
        candidate = format!("{name}-{number}");
    }
    taken.push(candidate.clone());
    candidate
}

/// Returns the node name in a path such as `lb1.conf`, `keepalived-lb1.conf` or `lb1/etc/keepalived/keepalived.conf`.
pub(crate) fn from_path(path: &Path) -> Option<String> {
    path.iter().rev().find_map(|component| {
        let label = label(&component.to_string_lossy());
        let parts: Vec<_> =
            label.split('-').filter(|part| !["keepalived", "conf", "etc", ""].contains(part)).collect();
        (!parts.is_empty()).then(|| parts.join("-"))
    })
}

/// Returns the node name of each file. Router IDs are used only if all files without a name have distinct ones.
pub(crate) fn nodes(
    files: &[File],
    router_ids: &[Option<&str>],
    report: &mut Report,
) -> Result<Vec<NodeId>, Error> {
    let choose = |derive: &dyn Fn(usize) -> Option<String>| {
        let mut names: Vec<NodeId> = Vec::new();
        for (index, file) in files.iter().enumerate() {
            let name = file.node.clone().or_else(|| derive(index)?.parse().ok());
            let name = name.filter(|name| !names.contains(name));
            names.push(name.ok_or_else(|| Error::NodeName(file.path.display().to_string()))?);
        }
        Ok(names)
    };
    // LVS_DEVEL is the router ID in keepalived's sample file.
    let from_router_id = |index: usize| {
        let id = router_ids[index].filter(|id| *id != "LVS_DEVEL")?;
        Some(label(id.split('.').next().filter(|host| host.parse::<u8>().is_err()).unwrap_or(id)))
    };
    let names = choose(&from_router_id).or_else(|_| choose(&|index| from_path(&files[index].path)))?;
    for (file, name) in files.iter().zip(&names).filter(|(file, _)| file.node.is_none()) {
        let path = file.path.display();
        report
            .note(format!("assuming that {path} belongs to node {name}; if not, specify it as NODE={path}"));
    }
    Ok(names)
}
