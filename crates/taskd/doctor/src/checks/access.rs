//! Whether the node has access rules and valid credentials.

use std::path::Path;

use node_config::Problem;

use crate::facts::directory::Directory;
use crate::report::{Finding, Report};
use crate::settings::Settings;

pub(crate) fn access(settings: &Settings, directory: Option<&Directory>) -> Report {
    const CHECK: &str = "access rules";
    let access = &settings.config.access;
    let is_private = access.open == Some(false) || directory.is_some_and(|found| found.is_private);
    let found = match (&access.file, access.open) {
        (Some(file), _) => format!("{}", file.display()),
        (None, Some(true)) => "access is explicitly unrestricted (access.open)".to_owned(),
        (None, _) if is_private => "only root and the node's user can make changes".to_owned(),
        (None, _) => {
            let exec = &settings.config.exec;
            let may = if exec.allow { "run commands" } else { "perform any operation" };
            let problem = format!(
                "no access rules are configured: any client that can connect to {} can {may}",
                settings.config.node.address()
            );
            let consequence =
                "all local users, and all remote users who can reach the port, have the operator role";
            let hint = format!(
                "create /etc/taskd/access.toml on every node (see etc/access.toml), set access.file to that path in {}, \
                 and restart the node",
                settings.name()
            );
            return Report::of(CHECK, vec![Finding::warning("access-open", problem, consequence, hint)], "");
        }
    };
    Report::of(CHECK, Vec::new(), found)
}

/// Checks the node's ZooKeeper credentials file. `problem` is the reason why it cannot be used.
pub(crate) fn credentials(file: &Path, problem: Option<Problem>) -> Report {
    let path = file.display();
    let finding = problem.map(|problem| {
        Finding::error(
            "auth-file-invalid",
            problem.to_string(),
            "the node cannot start",
            format!(
                "copy {path} from another node; the file contains one line, such as digest:USER:PASSWORD"
            ),
        )
    });
    Report::of("credentials", finding.into_iter().collect(), format!("{path} is valid"))
}

#[cfg(test)]
mod tests {
    use node_config::Config;

    use super::*;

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
