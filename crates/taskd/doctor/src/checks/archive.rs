//! Whether the node has an archive, and can write to it.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;

use node_config::Config;
use proto::archive::ArchiveStatus;
use proto::status::ClusterStatus;

use crate::facts::archive::{Archive, Bucket, Directory, KEY_VARIABLES};
use crate::facts::permissions::{Entry, Resolved};
use crate::facts::unit::Unit;
use crate::facts::volume::Keeps;
use crate::report::{Finding, Report};

pub(crate) const CHECK: &str = "archive";

const NOT_ARCHIVED: &str =
    "this node cannot write to the archive, and history is lost when retention removes it";
const SHARE: &str = "set archive.url on every node to the same S3 bucket or shared directory";

/// Facts about the local node that the archive check needs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Context<'a> {
    /// The ID and name of the user that the node runs as, if known.
    pub(crate) user: Option<(u32, &'a str)>,
    pub(crate) unit: Option<&'a Unit>,
    pub(crate) is_running: bool,
    /// The cluster, if a node has responded.
    pub(crate) cluster: Option<Cluster<'a>>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Cluster<'a> {
    archive: Option<&'a ArchiveStatus>,
    spans_machines: bool,
}

impl<'a> Cluster<'a> {
    pub(crate) fn of(status: &'a ClusterStatus) -> Self {
        let boots: BTreeSet<_> =
            status.members.iter().filter_map(|member| member.machine.as_ref()?.boot.as_ref()).collect();
        Self { archive: status.archive.as_deref(), spans_machines: boots.len() > 1 }
    }
}

pub(crate) fn archive(archive: &Archive, config: &Config, context: Context<'_>) -> Report {
    let reported = context.cluster.and_then(|cluster| cluster.archive);
    let spans_machines = context.cluster.is_some_and(|cluster| cluster.spans_machines);
    let mut report = match (archive, reported) {
        (Archive::Unknown, None) if context.cluster.is_none() => Report::default(),
        (Archive::None, None) if config.archive.url.is_some() => {
            Report::of(CHECK, Vec::new(), "the archive is disabled, so large values are rejected")
        }
        (Archive::Unknown | Archive::None, None) => Report::note(
            CHECK,
            "no archive is configured, so finished tasks and their output are deleted when retention \
             expires, and payloads and results above 256 KiB are rejected; set archive.url (see \
             docs/guides/history.md)",
        ),
        // The node may have the setting in its environment. The cluster status reports members without an archive.
        (Archive::Unknown | Archive::None, Some(reported)) => {
            Report::of(CHECK, Vec::new(), stored(&reported.url))
        }
        (Archive::InDataDirectory(path), _) => {
            let finding = spans_machines.then(|| {
                Finding::warning(
                    "archive-not-shared",
                    format!(
                        "the archive {} is in this node's data directory, but the cluster has other machines",
                        path.display()
                    ),
                    "the other nodes cannot read the history that this node archives, and large values are \
                     rejected",
                    SHARE,
                )
            });
            Report::of(CHECK, finding.into_iter().collect(), stored(&path.to_string_lossy()))
        }
        (Archive::Directory(found), _) => directory(found, context, spans_machines),
        (Archive::Bucket(found), _) => bucket(found, config, context),
    };
    if let Some(ArchiveStatus { url, error: Some(error), .. }) = reported {
        report.fine.clear();
        report.findings.push(Finding::warning(
            "archive-failing",
            format!("the archive {url} is failing: {error}"),
            "tasks and output that cannot be archived in time are missing from the history, and tasks with \
             large values wait while the storage is unavailable or full",
            "check the storage and the [archive] settings; taskd archive status shows the backlog",
        ));
    }
    if reported.is_some_and(|archive| !archive.corrupt_files.is_empty()) {
        report.fine.clear();
        report.findings.push(Finding::warning(
            "archive-corrupt",
            "the archive has corrupt files",
            "their records are missing from the history",
            "restore the files from a backup and restart the nodes, or move them out of the archive; \
             taskd archive status lists them",
        ));
    }
    let values = reported.and_then(|it| Some(super::values::values(it.values.as_ref()?, it.error.is_some())));
    Report::all([report, values.unwrap_or_default()])
}

fn stored(url: &str) -> String {
    format!("history is stored in {url}")
}

fn directory(found: &Directory, context: Context<'_>, spans_machines: bool) -> Report {
    let path = &found.resolved.protected.path;
    let shown = path.display();
    if found.resolved.target == Err(ErrorKind::PermissionDenied) {
        return Report::unchecked(CHECK, format!("cannot inspect {shown}; run taskd doctor as root"));
    }
    let mut findings: Vec<_> = unwritable(found, context.user).into_iter().collect();
    if let Some(unit) = context.unit.filter(|unit| is_sandboxed(unit, path)) {
        findings.push(Finding::error(
            "archive-sandboxed",
            format!(
                "{}.service has ProtectSystem=strict, which makes the archive {shown} read-only",
                unit.name
            ),
            NOT_ARCHIVED,
            format!(
                "run systemctl edit {}, add ReadWritePaths={shown} under [Service], and restart the node",
                unit.name
            ),
        ));
    }
    if found.keeps == Keeps::Nothing {
        findings.push(Finding::warning(
            "archive-in-memory",
            format!("the archive {shown} is in memory"),
            "the history is lost on reboot",
            "set archive.url to a directory on a disk and restart the node",
        ));
    }
    // Not a finding: this machine may export the directory, and not every shared file system is recognized.
    let note = (spans_machines && found.keeps == Keeps::Files).then(|| {
        Report::note(
            CHECK,
            format!("{shown} appears to be on a local disk; if the other machines do not mount it, {SHARE}"),
        )
    });
    Report::all([Report::of(CHECK, findings, stored(&path.to_string_lossy())), note.unwrap_or_default()])
}

/// Finds the reason why the node cannot create the directory or write to it. Its groups are unknown, so any group counts.
fn unwritable(found: &Directory, user: Option<(u32, &str)>) -> Option<Finding> {
    let Resolved { protected, parents, target } = &found.resolved;
    let shown = protected.path.display();
    let finding = |reason: String, hint: String| {
        let problem = format!("the archive {shown} is not writable: {reason}");
        Some(Finding::error("archive-not-writable", problem, NOT_ARCHIVED, hint))
    };
    let nearest = match target {
        Ok(entry) => entry,
        Err(ErrorKind::NotFound | ErrorKind::NotADirectory) => parents.last()?,
        Err(error) => {
            return finding(error.to_string(), "repair the mount, or correct archive.url".to_owned());
        }
    };
    if !nearest.is_dir {
        return finding(
            format!("{} is not a directory", nearest.path.display()),
            "correct archive.url".to_owned(),
        );
    }
    if found.is_read_only {
        return finding("its file system is read-only".to_owned(), "mount it read-write".to_owned());
    }
    let (uid, name) = user.filter(|(uid, _)| *uid != 0)?;
    let lacks =
        |entry: &Entry, bits: u32| entry.mode & bits & if entry.owner == uid { 0o700 } else { 0o077 } == 0;
    let (closed, hint) = match parents.iter().find(|parent| parent.is_dir && lacks(parent, 0o111)) {
        Some(parent) => {
            (parent, format!("run chmod a+x {}", text::shell_word(&parent.path.to_string_lossy())))
        }
        None if lacks(nearest, 0o222) || lacks(nearest, 0o111) => (
            nearest,
            format!(
                "run install -d -m 700 -o {} {}",
                text::shell_word(name),
                text::shell_word(&shown.to_string())
            ),
        ),
        None => return None,
    };
    finding(
        format!("{} has mode {:o}, and the node runs as {name}", closed.path.display(), closed.mode),
        hint,
    )
}

/// Returns true if `unit` mounts `path` read-only.
fn is_sandboxed(unit: &Unit, path: &Path) -> bool {
    let tokens = |key| unit.all(key).iter().flat_map(|line| line.split_whitespace());
    let listed = tokens("ReadWritePaths").chain(tokens("BindPaths")).flat_map(|word| word.split(':'));
    let mut listed = listed.map(|word| word.trim_matches('"').trim_start_matches(['-', '+']));
    unit.value("ProtectSystem") == Some("strict")
        && !listed.any(|writable| !writable.is_empty() && path.starts_with(writable))
        && !tokens("StateDirectory").any(|name| path.starts_with(Path::new("/var/lib").join(name)))
}

fn bucket(found: &Bucket, config: &Config, context: Context<'_>) -> Report {
    let unusable = found.unusable.iter().map(|(key, path, reason)| {
        let problem = format!("cannot use {key} {}: {reason}", path.display());
        Finding::error("archive-file-invalid", problem, NOT_ARCHIVED, format!("correct the file or {key}"))
    });
    let mut findings: Vec<_> = unusable.collect();
    let denied = found.denied.iter().map(|path| {
        Report::unchecked(CHECK, format!("cannot read {}; run taskd doctor as root", path.display()))
    });
    let mut parts: Vec<_> = denied.collect();
    if config.archive.credentials_file.is_none() && !config.archive.instance_credentials {
        let names = text::and(&KEY_VARIABLES.map(str::to_owned));
        let works = context.cluster.and_then(|cluster| cluster.archive).is_some_and(|it| it.id.is_some());
        let may_have_key = match context.unit {
            Some(unit) => may_set_key(unit) || (context.is_running && works),
            None => found.has_key_variables || context.is_running,
        };
        if !may_have_key {
            findings.push(Finding::error(
                "archive-credentials-missing",
                format!("no credentials are configured for the archive {}", found.url),
                NOT_ARCHIVED,
                format!("set archive.credentials_file to a file with {names}, or set archive.instance_credentials = true"),
            ));
        } else {
            findings.extend(inherited_credentials(config));
        }
    } else if config.archive.credentials_file.is_none() {
        findings.extend(inherited_credentials(config));
        if config.exec.allow {
            parts.push(Report::note(CHECK, "commands can obtain the archive's instance credentials unless you block their access to the metadata \
                 service or token file"));
        }
    }
    parts.push(Report::of(CHECK, findings, stored(&found.url)));
    Report::all(parts)
}

/// Returns the warning for a node whose archive takes its credentials from the environment, if commands inherit them.
fn inherited_credentials(config: &Config) -> Option<Finding> {
    (config.exec.allow && !config.exec.withhold_archive_credentials).then(|| {
        Finding::warning(
            "archive-credentials-inherited",
            "commands inherit the archive's credentials from the node's environment",
            "every submitter can read and modify the archived output of all owners and the audit log",
            "set exec.withhold_archive_credentials = true and restart the node",
        )
    })
}

fn may_set_key(unit: &Unit) -> bool {
    let mut lines = unit.all("Environment").iter().chain(unit.all("PassEnvironment"));
    !unit.all("EnvironmentFile").is_empty()
        || lines.any(|line| KEY_VARIABLES.iter().any(|name| line.contains(name)))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::facts;

    /// Returns the IDs of the findings, and `note` for each note. Whether the temporary directory is in memory does not matter.
    fn examine(config: &Config, context: Context<'_>) -> Vec<&'static str> {
        let mut found = facts::archive::read(config);
        match &mut found {
            Archive::Directory(directory) => directory.keeps = Keeps::Files,
            Archive::Bucket(bucket) => bucket.has_key_variables = false,
            _ => {}
        }
        let report = archive(&found, config, context);
        report.findings.iter().map(|finding| finding.id).chain(report.notes.iter().map(|_| "note")).collect()
    }

    #[test]
    fn a_missing_archive_is_a_note_and_a_failing_one_is_a_finding() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config::embedded("n1".parse().unwrap());
        config.node.data_dir = dir.path().to_owned();
        let in_cluster = |archive, spans_machines| Context {
            cluster: Some(Cluster { archive, spans_machines }),
            ..Context::default()
        };
        let working = ArchiveStatus::default();
        let mut failing = ArchiveStatus::default();
        failing.error = Some("disk full".to_owned());
        assert!(examine(&config, in_cluster(Some(&working), false)).is_empty());
        assert_eq!(examine(&config, in_cluster(Some(&working), true)), ["archive-not-shared"]);
        assert_eq!(examine(&config, in_cluster(Some(&failing), false)), ["archive-failing"]);
        let mut corrupt = ArchiveStatus::default();
        corrupt.corrupt_files = vec!["x.gz".to_owned()];
        assert_eq!(examine(&config, in_cluster(Some(&corrupt), false)), ["archive-corrupt"]);
        config.coordination.embedded = false;
        assert_eq!(examine(&config, Context::default()), ["note"]);
        assert!(examine(&config, in_cluster(Some(&working), true)).is_empty());
        config.archive.url = Some(String::new());
        assert!(examine(&config, Context::default()).is_empty());
        config.node.data_dir = "/var/lib/taskd".into();
        config.archive.url = Some(dir.path().display().to_string());
        assert_eq!(examine(&config, in_cluster(Some(&working), true)), ["note"]);
    }

    #[test]
    fn a_directory_must_be_writable_by_the_node() {
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
        fs::write(dir.path().join("file"), "").unwrap();
        let units = dir.path().join("etc/systemd/system");
        fs::create_dir_all(&units).unwrap();
        let mut config = Config::embedded("n1".parse().unwrap());
        let (root, other) = ((0, "root"), (54_321, "taskd"));
        let allowed = format!("ProtectSystem=strict\nReadWritePaths=/other -{}", dir.path().display());
        let rows: [(_, _, &str, &[&str]); 6] = [
            ("new/archive", root, "", &[]),
            ("new/archive", other, "", &["archive-not-writable"]),
            ("file", root, "", &["archive-not-writable"]),
            ("file/archive", root, "", &["archive-not-writable"]),
            ("new", root, "ProtectSystem=strict", &["archive-sandboxed"]),
            ("new", root, &allowed, &[]),
        ];
        for (path, user, settings, expected) in rows {
            let unit =
                format!("{}\n[Service]\n{settings}\n", include_str!("../../../../../etc/taskd-node.service"));
            fs::write(units.join("node.service"), unit).unwrap();
            let unit = facts::unit::find(dir.path()).pop().unwrap();
            config.archive.url = Some(format!("file://{}", dir.path().join(path).display()));
            let context = Context { user: Some(user), unit: Some(&unit), ..Context::default() };
            assert_eq!(examine(&config, context), expected, "{path} {user:?} {settings}");
        }
    }

    #[test]
    fn a_bucket_needs_credentials() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config::embedded("n1".parse().unwrap());
        (config.archive.url, config.exec.allow) = (Some("s3://bucket".to_owned()), true);
        assert_eq!(examine(&config, Context::default()), ["archive-credentials-missing"]);
        let running = Context { is_running: true, ..Context::default() };
        assert_eq!(examine(&config, running), ["archive-credentials-inherited"]);
        config.exec.withhold_archive_credentials = true;
        assert!(examine(&config, running).is_empty());
        (config.exec.withhold_archive_credentials, config.archive.instance_credentials) = (false, true);
        assert_eq!(examine(&config, running), ["archive-credentials-inherited", "note"]);
        let file = dir.path().join("credentials");
        config.archive.credentials_file = Some(file.clone());
        assert_eq!(examine(&config, Context::default()), ["archive-file-invalid"]);
        fs::write(&file, "aws_access_key_id = a\n# aws_secret_access_key = b").unwrap();
        assert_eq!(examine(&config, Context::default()), ["archive-file-invalid"]);
        fs::write(&file, "aws_access_key_id = a\nAWS_SECRET_ACCESS_KEY=b").unwrap();
        assert!(examine(&config, Context::default()).is_empty());
    }
}
