//! Parser of the cluster's configuration.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use ordered::{CollectMap as _, OrderByKey as _};
use proto::NodeId;
use proto::vip::ServiceName;
use sections::{ConfigErrors, Field, Problems, Section};

use super::{
    ADDRESSES_MAX, CHECKS_MAX, Check, Config, Probe, SERVICES_MAX, Service, TEXT_BYTES_MAX, Vip, address,
    hook, route,
};
use crate::store::GRACE_MAX;

/// Sections of the same text that are not about virtual IPs.
const OTHER_SECTIONS: [&str; 4] = ["schedule", "quota", "job", "notify"];

const NAMES_MAX: usize = 64;
const TEXT_CHARS_MAX: usize = 256;
const ARGUMENTS_MAX: usize = 64;

pub(super) const MS_100: Duration = Duration::from_millis(100);
const MINUTE: Duration = Duration::from_secs(60);
pub(super) const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(86_400);

/// Parses the virtual IPs of a cluster's configuration. Its other sections are left to their own parsers.
///
/// # Errors
/// The text has problems. The error lists all of them in the order of the text, each with its line, its key and a hint.
pub fn parse(text: &str) -> Result<Config, ConfigErrors> {
    sections::read(text, TEXT_BYTES_MAX, |root, problems| {
        let config = take(root, problems);
        for other in OTHER_SECTIONS {
            root.take(other);
        }
        config
    })
}

/// Takes the service sections from the root of a cluster's configuration. Returns the services that could be parsed.
pub fn take(root: &mut Section<'_, '_>, problems: &mut Problems<'_>) -> Config {
    let mut config = Config::default();
    if let Some(field) = root.take("service") {
        services(&field, &mut config, &mut Seen::new(), problems);
    }
    config
}

/// Addresses found so far, each with the key at which it occurs first, to detect duplicates.
type Seen = BTreeMap<IpAddr, String>;

fn services(field: &Field<'_, '_>, config: &mut Config, seen: &mut Seen, problems: &mut Problems<'_>) {
    let Some(section) = field.table(problems, "[service.NAME] tables") else { return };
    let mut entries = section.entries();
    // In the order of the text, so that of two equal addresses the later one is reported.
    entries.order_by_key(|(_, span, _)| span.start);
    if entries.len() > SERVICES_MAX {
        let count = entries.len();
        field.reject(problems, format!("has {count} services, but at most {SERVICES_MAX} are allowed"));
    }
    for (name, span, field) in entries.into_iter().take(SERVICES_MAX) {
        let name = name
            .parse::<ServiceName>()
            .map_err(|error| problems.add(&span, field.key.clone(), error.to_string()));
        let table = field.table(problems, "a [service.NAME] table");
        if let Some(service) = table.map(|section| service(section, &span, seen, problems))
            && let Ok(name) = name
        {
            config.services.insert(name, service);
        }
    }
}

fn service(
    mut section: Section<'_, '_>,
    name_span: &std::ops::Range<usize>,
    seen: &mut Seen,
    problems: &mut Problems<'_>,
) -> Service {
    const EXAMPLE: &str = r#"vips = [{ address = "172.0.20.241/24", interface = "storage" }]"#;
    let mut service = Service::new(Vec::new());
    match section.take("vips") {
        None => problems.add(
            name_span,
            format!("{}.vips", section.key),
            format!("is required: expected {EXAMPLE}"),
        ),
        Some(field) => {
            let list = field.list(problems, ADDRESSES_MAX, EXAMPLE);
            if list.is_empty() && field.value.get_ref().is_array() {
                field.reject(problems, format!("must contain at least one address, such as {EXAMPLE}"));
            }
            service.vips = list.iter().filter_map(|field| vip(field, seen, problems)).collect();
        }
    }
    service.enabled = section.flag(problems, "enabled", service.enabled);
    if let Some(field) = section.take("preferred") {
        service.preferred = nodes(&field, problems, r#"nodes in order of preference, such as ["n1", "n2"]"#);
    }
    if let Some(field) = section.take("priority") {
        service.priority = priority(&field, problems);
    }
    if let Some(field) = section.take("labels") {
        service.labels = labels(&field, problems);
    }
    service.failback = section.flag(problems, "failback", service.failback);
    service.failback_delay =
        section.duration(problems, "failback_delay", Duration::ZERO, Duration::ZERO..=DAY);
    service.reset_connections = section.flag(problems, "reset_connections", service.reset_connections);
    service.spread = section.take("spread").and_then(|field| short(&field, problems, "a group name"));
    service.hold_down = section.duration(problems, "hold_down", service.hold_down, Duration::ZERO..=DAY);
    service.takeover_grace =
        section.duration(problems, "takeover_grace", service.takeover_grace, Duration::ZERO..=GRACE_MAX);
    if let Some(field) = section.take("check") {
        let list = field.list(
            problems,
            CHECKS_MAX,
            r#"check = [{ script = ["/path/to/script"], interval = "2s" }]"#,
        );
        service.checks = list.iter().filter_map(|field| check(field, problems)).collect();
        for (n, field) in list.iter().enumerate() {
            let title = service.checks.get(n).map(Check::title);
            // A rejected check shifts the indexes of the others. The comparison is skipped then, because the text is invalid
            // anyway.
            if list.len() == service.checks.len()
                && service.checks[..n].iter().any(|earlier| Some(earlier.title()) == title)
            {
                let title = title.unwrap_or_default();
                field
                    .reject(problems, format!("duplicate check name {title:?}: remove or rename this check"));
            }
        }
    }
    if let Some(field) = section.take("routes") {
        service.routes = route::parse_all(&field, &service.vips, problems);
    }
    if let Some(field) = section.take("hook") {
        service.hooks = hook::parse_all(&field, problems);
    }
    section.end(problems);
    service
}

fn vip(field: &Field<'_, '_>, seen: &mut Seen, problems: &mut Problems<'_>) -> Option<Vip> {
    const ADDRESS: &str = "a quoted IP address with a prefix length, such as \"172.0.20.241/24\"";
    const INTERFACE: &str = "an interface name or role";
    let mut section = field.table(problems, r#"{ address = "172.0.20.241/24", interface = "storage" }"#)?;
    let demand = |section: &mut Section<'_, '_>, name, wanted: &str, problems: &mut Problems<'_>| {
        let found =
            section.take(name).map(|field| (field.span(), field.key.clone(), field.text(problems, wanted)));
        match found {
            None => {
                problems.add(
                    &section.span,
                    format!("{}.{name}", section.key),
                    format!("is required: expected {wanted}"),
                );
                None
            }
            Some((span, key, text)) => text.map(|text| (span, key, text.to_owned())),
        }
    };
    let address = demand(&mut section, "address", ADDRESS, problems).and_then(|(span, key, text)| {
        let net = address::parse(&text).map_err(|what| problems.add(&span, key.clone(), what)).ok()?;
        if let Some(first) = seen.get(&net.addr()) {
            let what = format!("duplicate address {}: already defined at {first}", net.addr());
            problems.add(&span, key, what);
            return None;
        }
        seen.insert(net.addr(), key);
        Some(net)
    });
    let interface = demand(&mut section, "interface", INTERFACE, problems).and_then(|(span, key, text)| {
        address::check_interface(&text).map_err(|what| problems.add(&span, key, what)).ok().map(|()| text)
    });
    let label = section.take("label").and_then(|field| {
        let checked = |label: &str| address::check_label(label, address).map(|()| label.to_owned());
        field.parsed(problems, "an address label, such as \"eth0:1\"", checked)
    });
    section.end(problems);
    Some(Vip { address: address?, interface: interface?, label })
}

fn priority(field: &Field<'_, '_>, problems: &mut Problems<'_>) -> BTreeMap<NodeId, u8> {
    const WANTED: &str = "the priority of each node, such as { n1 = 150, n2 = 100 }";
    let Some(section) = field.table(problems, WANTED) else { return BTreeMap::new() };
    let entries = section.entries();
    if entries.is_empty() || entries.len() > NAMES_MAX {
        field.reject(problems, format!("must have 1 to {NAMES_MAX} nodes: expected {WANTED}"));
    }
    let mut priorities = BTreeMap::new();
    for (name, span, field) in entries.into_iter().take(NAMES_MAX) {
        let node =
            name.parse::<NodeId>().map_err(|error| problems.add(&span, field.key.clone(), error.to_string()));
        let number = field.number(problems, 1..=255).and_then(|number| u8::try_from(number).ok());
        priorities.extend(node.ok().zip(number));
    }
    priorities
}

/// Takes the key `nodes`, which limits a check or a hook to some nodes.
pub(super) fn only_on(section: &mut Section<'_, '_>, problems: &mut Problems<'_>) -> Vec<NodeId> {
    let Some(field) = section.take("nodes") else { return Vec::new() };
    if field.value.get_ref().as_array().is_some_and(|list| list.is_empty()) {
        field.reject(problems, "must not be empty: remove the key to select all nodes");
    }
    nodes(&field, problems, r#"node names, such as ["n1", "n2"]"#)
}

fn nodes(field: &Field<'_, '_>, problems: &mut Problems<'_>, wanted: &str) -> Vec<NodeId> {
    let mut nodes = Vec::new();
    for field in field.list(problems, NAMES_MAX, wanted) {
        let Some(text) = field.text(problems, "a node name") else { continue };
        match text.parse::<NodeId>() {
            Err(error) => field.reject(problems, error.to_string()),
            Ok(node) if nodes.contains(&node) => {
                field.reject(problems, format!("duplicate node {node}: remove one entry"))
            }
            Ok(node) => nodes.push(node),
        }
    }
    nodes
}

fn labels(field: &Field<'_, '_>, problems: &mut Problems<'_>) -> BTreeMap<String, String> {
    let Some(section) = field.table(problems, r#"required node labels, such as { site = "a" }"#) else {
        return BTreeMap::new();
    };
    let entries = section.entries();
    if entries.len() > NAMES_MAX {
        field.reject(problems, format!("has {} labels, but at most {NAMES_MAX} are allowed", entries.len()));
    }
    let pairs = entries.into_iter().take(NAMES_MAX);
    pairs
        .filter_map(|(name, _, field)| Some((name.to_owned(), short(&field, problems, "a label value")?)))
        .collect_map()
}

fn check(field: &Field<'_, '_>, problems: &mut Problems<'_>) -> Option<Check> {
    const KINDS: [&str; 4] = ["script", "process", "carrier", "tcp"];
    let mut section = field.table(problems, r#"a table such as { tcp = "127.0.0.1:3260" }"#)?;
    let name = section.take("name").and_then(|field| short(&field, problems, "a display name"));
    let given: Vec<_> =
        KINDS.into_iter().filter_map(|kind| section.take(kind).map(|field| (kind, field))).collect();
    let probe = match given.as_slice() {
        [(kind, field)] => probe(kind, field, problems),
        [] => {
            let what = format!("has no check type: set one of {}", KINDS.join(", "));
            problems.add(&section.span, section.key.clone(), what);
            None
        }
        [(first, _), (second, _), ..] => {
            let what = format!("sets both {first} and {second}: split it into two checks");
            problems.add(&section.span, section.key.clone(), what);
            None
        }
    };
    // Continues without a valid condition, to find problems of the other keys.
    let mut check = Check::new(probe.clone().unwrap_or(Probe::Carrier(String::new())));
    check.name = name;
    check.interval = section.duration(problems, "interval", check.interval, MS_100..=HOUR);
    check.timeout = section.duration(problems, "timeout", check.timeout, MS_100..=MINUTE);
    check.fall = section.count(problems, "fall", check.fall, 1..=100);
    check.rise = section.count(problems, "rise", check.rise, 1..=100);
    let weight = section.take("weight").and_then(|field| field.number(problems, -254..=254));
    check.weight = weight.and_then(|weight| i16::try_from(weight).ok()).unwrap_or(0);
    check.nodes = only_on(&mut section, problems);
    section.end(problems);
    probe.map(|_| check)
}

fn probe(kind: &str, field: &Field<'_, '_>, problems: &mut Problems<'_>) -> Option<Probe> {
    match kind {
        "script" => script(field, problems).map(Probe::Script),
        "process" => {
            let name = short(field, problems, "a process name as shown by ps")?;
            if name.contains('/') {
                field.reject(
                    problems,
                    format!("invalid process name {name:?}: use the program name without a directory"),
                );
                return None;
            }
            Some(Probe::Process(name))
        }
        "carrier" => {
            let name = field.text(problems, "an interface name or role")?;
            address::check_interface(name).map_err(|what| field.reject(problems, what)).ok()?;
            Some(Probe::Carrier(name.to_owned()))
        }
        _ => {
            let target = short(field, problems, "HOST:PORT, such as \"127.0.0.1:3260\"")?;
            if !address::is_target(&target) {
                field.reject(
                    problems,
                    format!(
                        "invalid address {target:?}: expected HOST:PORT, such as 127.0.0.1:3260 or [::1]:3260"
                    ),
                );
                return None;
            }
            Some(Probe::Tcp(target))
        }
    }
}

pub(super) fn script(field: &Field<'_, '_>, problems: &mut Problems<'_>) -> Option<Vec<String>> {
    const WANTED: &str = r#"a program and its arguments, such as ["/usr/local/bin/check-iscsi", "--quick"]"#;
    let list = field.list(problems, ARGUMENTS_MAX, WANTED);
    if list.is_empty() {
        if field.value.get_ref().is_array() {
            field.reject(problems, format!("must not be empty: expected {WANTED}"));
        }
        return None;
    }
    let mut argv = Vec::new();
    for (n, field) in list.iter().enumerate() {
        let word = match field.value.get_ref().as_str() {
            // Arguments may be empty, the program may not.
            Some("") if n > 0 => "",
            _ => field.text(problems, WANTED)?,
        };
        if n == 0 && !word.starts_with('/') {
            let what =
                format!("{word:?} is not an absolute path: scripts run without a shell or PATH lookup");
            field.reject(problems, what);
            return None;
        }
        argv.push(word.to_owned());
    }
    Some(argv)
}

/// Returns the value as a text of at most `TEXT_CHARS_MAX` characters.
fn short(field: &Field<'_, '_>, problems: &mut Problems<'_>, wanted: &str) -> Option<String> {
    let text = field.text(problems, wanted)?;
    if text.chars().count() > TEXT_CHARS_MAX {
        field.reject(problems, format!("is longer than {TEXT_CHARS_MAX} characters"));
        return None;
    }
    Some(text.to_owned())
}
