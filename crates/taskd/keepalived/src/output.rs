//! Writes TOML, escaping all text from the input, and validates it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::report::{Finding, Severity};

/// The IPv4 and the IPv6 address of the service in which [`validate_entry`] places an entry.
pub(crate) const SAMPLE_ADDRESSES: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];

/// Returns the cluster configuration. It lists the statements that were not imported, so that a reviewer sees them.
pub(crate) fn document(sections: &[String], findings: &[Finding]) -> String {
    let mut text = "# Imported from keepalived. Set enabled = true for a service after stopping keepalived on all of its nodes.\n".to_owned();
    for finding in findings.iter().filter(|finding| finding.severity == Severity::NotImported) {
        text.push_str(&format!("# {finding}\n"));
    }
    for section in sections {
        text.push_str(&format!("\n{section}"));
    }
    text
}

/// Returns the reasons for which a cluster would reject the text.
pub(crate) fn validate(text: &str) -> Result<(), String> {
    cluster_config::parse(text, 0).map(drop).map_err(|errors| {
        let reasons = errors.0.iter().map(|problem| match problem.key.rsplit_once('.') {
            Some((_, key)) => format!("{key}: {}", problem.what),
            None => problem.what.clone(),
        });
        reasons.collect::<Vec<_>>().join("; ")
    })
}

/// Validates one entry of a service's list `key`. `entry` is the content of an inline table.
pub(crate) fn validate_entry(key: &str, entry: &str) -> Result<(), String> {
    let vips =
        tables("vips", &SAMPLE_ADDRESSES.map(|address| format!("address = '{address}', interface = 'a'")));
    validate(&format!("[service.a]\n{}\n{key} = [{{ {entry} }}]", if key == "vips" { "" } else { &vips }))
}

/// Returns a key with a list of inline tables, or nothing if the list is empty.
pub(crate) fn tables(key: &str, entries: &[String]) -> String {
    match entries {
        [] => String::new(),
        [one] => format!("{key} = [{{ {one} }}]\n"),
        _ => {
            let lines: Vec<_> = entries.iter().map(|entry| format!("    {{ {entry} }},\n")).collect();
            format!("{key} = [\n{}]\n", lines.concat())
        }
    }
}

pub(crate) fn list(items: &[impl AsRef<str>]) -> String {
    format!("[{}]", items.iter().map(|item| quoted(item.as_ref())).collect::<Vec<_>>().join(", "))
}

pub(crate) fn quoted(text: &str) -> String {
    text::toml_string(text, &[], text::is_hidden)
}

/// Formats a number of milliseconds as a TOML duration.
pub(crate) fn duration(ms: u64) -> String {
    if ms.is_multiple_of(1000) { format!("\"{}s\"", ms / 1000) } else { format!("\"{ms}ms\"") }
}
