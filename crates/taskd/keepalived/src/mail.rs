//! Converts `smtp_alert` and the mail settings to a notification target.

use crate::output::{list, quoted, validate};
use crate::report::{Report, Severity};
use crate::syntax::Statement;

/// The keywords that this module converts or reports.
pub(crate) const KEYWORDS: [&str; 8] = [
    "smtp_alert",
    "smtp_alert_vrrp",
    "notification_email",
    "notification_email_from",
    "smtp_server",
    "smtp_helo_name",
    "smtp_connect_timeout",
    "no_email_faults",
];

#[derive(Clone, Debug)]
pub(crate) struct Target {
    /// The recipients and the server as TOML. Nodes with the same destination share a target.
    destination: String,
    from: String,
}

impl Target {
    fn section(&self, name: &str) -> String {
        format!(
            "[notify.{name}]\n{}from = {}\nevents = [\"vip_moved\"]\n",
            self.destination,
            quoted(&self.from)
        )
    }
}

/// Returns the target for one node's configuration, if keepalived sends mail.
pub(crate) fn read(statements: &[Statement], report: &mut Report) -> Option<Target> {
    let all = statements.iter().flat_map(|statement| std::iter::once(statement).chain(&statement.block));
    let settings: Vec<_> = all.filter(|statement| KEYWORDS.contains(&statement.keyword.as_str())).collect();
    let find = |keyword: &str| settings.iter().rfind(|statement| statement.keyword == keyword);
    let alert =
        settings.iter().find(|statement| statement.keyword.starts_with("smtp_alert") && !statement.is_off());
    let lists = settings.iter().filter(|statement| statement.keyword == "notification_email");
    let to: Vec<_> = lists.flat_map(|statement| &statement.block).flat_map(Statement::tokens).collect();
    let server = find("smtp_server").and_then(|statement| statement.arguments.split_first());
    let (Some(alert), Some((host, port)), false) = (alert, server, to.is_empty()) else {
        for Statement { at, keyword, .. } in &settings {
            let reason = "keepalived sends mail only with smtp_alert, smtp_server and notification_email";
            report.add(at, Severity::NotNeeded, format!("{keyword}: {reason}"));
        }
        return None;
    };
    for Statement { at, keyword, .. } in
        settings.iter().filter(|it| KEYWORDS[5..].contains(&it.keyword.as_str()))
    {
        report.warn(at, format!("{keyword}: a notification target has no such setting"));
    }
    let host = if host.contains(':') { format!("[{host}]") } else { host.clone() };
    let url = format!("smtp://{host}:{}", port.first().map_or("25", String::as_str));
    let from = find("notification_email_from").and_then(|statement| statement.arguments.first());
    let complete =
        |name: &str| if name.contains('@') { name.to_owned() } else { format!("{name}@localhost") };
    let to: Vec<_> = to.into_iter().map(complete).collect();
    let target = Target {
        destination: format!("email = {}\nsmtp = {}\nstarttls = false\n", list(&to), quoted(&url)),
        from: complete(from.map_or("keepalived", String::as_str)),
    };
    validate(&target.section("a"))
        .map_err(|reason| report.reject(&alert.at, format!("smtp_alert: {reason}")))
        .ok()?;
    report.warn(
        &alert.at,
        "smtp_alert: the leader will mail the moves of all services, not the state changes of each node",
    );
    Some(target)
}

/// Returns a section for each distinct destination.
pub(crate) fn sections<'a>(targets: impl Iterator<Item = &'a Target>) -> Vec<String> {
    let (mut destinations, mut names, mut sections) = (Vec::new(), Vec::new(), Vec::new());
    for target in targets {
        if !destinations.contains(&&target.destination) {
            destinations.push(&target.destination);
            sections.push(target.section(&crate::names::unique("keepalived", &mut names)));
        }
    }
    sections
}
