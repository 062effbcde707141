//! Whether somebody has said who may use the node, and whether its credentials are its own.

use crate::facts::credentials::Credentials;
use crate::facts::directory::Directory;
use crate::report::{Finding, Report};
use crate::settings::Settings;

pub(crate) fn access(settings: &Settings, directory: Option<&Directory>) -> Report {
    const CHECK: &str = "access rules";
    let access = &settings.config.access;
    let is_private = access.open == Some(false) || directory.is_some_and(|found| found.is_private);
    let found = match (&access.file, access.open) {
        (Some(file), _) => format!("{}", file.display()),
        (None, Some(true)) => "the configuration lets everybody in on purpose (access.open)".to_owned(),
        (None, _) if is_private => "only root and the node's own user may change anything".to_owned(),
        (None, _) => {
            let exec = &settings.config.exec;
            let may = if exec.allow { "run commands there" } else { "do everything there" };
            let problem = format!(
                "everybody who reaches {} may {may}: no access rules",
                settings.config.node.address()
            );
            let consequence =
                "every user of this machine, and of others that reach the port, acts as an operator";
            let remedy = format!(
                "write /etc/taskd/access.toml on every node (etc/access.toml is an example), name it in {} with file = \
                 \"/etc/taskd/access.toml\" below [access], and restart the node",
                settings.name()
            );
            return Report::of(
                CHECK,
                vec![Finding::warning("access-open", problem, consequence, remedy)],
                "",
            );
        }
    };
    Report::of(CHECK, Vec::new(), found)
}

/// Judges who may read the node's credentials for ZooKeeper. `user` is the name or number of the user as whom the node runs, if that is
/// known.
pub(crate) fn credentials(found: &Credentials, user: Option<&str>) -> Report {
    let path = found.path.display();
    let finding = (found.mode & 0o004 != 0).then(|| {
        let own = user.filter(|user| !["root", "0"].contains(user));
        let own = own.map_or_else(String::new, |user| format!("chown {user} {path}; "));
        Finding::warning(
            "auth-file-readable",
            format!(
                "every user of this machine may read {path}, which has the credentials for ZooKeeper (mode {:o})",
                found.mode
            ),
            "whoever reads them changes all tasks, and runs commands on every node",
            format!("{own}chmod 600 {path}"),
        )
    });
    Report::of("credentials", finding.into_iter().collect(), format!("not every user may read {path}"))
}

#[cfg(test)]
mod tests {
    use node_config::Config;

    use super::*;

    #[test]
    fn credentials_are_not_for_every_user() {
        let remedy = |mode, user| {
            let report = credentials(&Credentials { path: "/a".into(), mode }, user);
            report.findings.first().map(|finding| finding.remedy.clone())
        };
        assert_eq!([0o600, 0o400, 0o640].map(|mode| remedy(mode, None)), [None, None, None]);
        assert_eq!(remedy(0o644, Some("root")).as_deref(), Some("chmod 600 /a"));
        assert_eq!(remedy(0o604, Some("taskd")).as_deref(), Some("chown taskd /a; chmod 600 /a"));
    }

    #[test]
    fn only_openness_that_nobody_asked_for_is_found() {
        let found = |file: Option<&str>, open, is_private| {
            let mut config = Config::embedded("n1".parse().unwrap());
            (config.access.file, config.access.open) = (file.map(Into::into), open);
            let settings = Settings { file: Ok("taskd.toml".into()), config, invalid: None };
            let directory =
                Directory { path: "/data".into(), owner: 0, mode: 0o711, copied: Some(false), is_private };
            access(&settings, Some(&directory)).findings.len()
        };
        assert_eq!(found(None, None, false), 1);
        assert_eq!([found(Some("a.toml"), None, false), found(None, Some(true), false)], [0, 0]);
        assert_eq!([found(None, Some(false), false), found(None, None, true)], [0, 0]);
    }
}
