//! Whether only root and the node's user can modify the files that grant access, and read the confidential ones.

use std::io::ErrorKind;
use std::path::Path;

use crate::facts::permissions::{Entry, Permissions, Resolved};
use crate::facts::users::Account;
use crate::protected::Kind;
use crate::report::{Finding, Report, Severity};

pub(crate) const CHECK: &str = "permissions";

/// Upper bound on the paths that one finding lists.
const LISTED_MAX: usize = 5;

const STICKY: u32 = 0o1000;

/// The users of a node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Users<'a> {
    /// ID and name of the user that the node runs as, if known.
    pub(crate) node: Option<(u32, &'a str)>,
    /// The users that tasks run as.
    pub(crate) tasks: &'a [Account],
}

/// The fault of an entry. Entries with equal faults share one finding.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Fault {
    id: &'static str,
    severity: Severity,
    /// Completes "PATH is …".
    state: String,
    /// The consequence, with `{}` in place of the names of the protected files.
    impact: String,
    /// The hint, with `{}` in place of the paths.
    hint: String,
}

impl Fault {
    fn warning(id: &'static str, state: String, impact: String, hint: String) -> Self {
        Self { id, severity: Severity::Warning, state, impact, hint }
    }
}

pub(crate) fn permissions(found: &Permissions, users: Users<'_>) -> Report {
    let checker = Checker { found, users };
    let mut groups: Vec<(Fault, Vec<&Path>, Vec<String>)> = Vec::new();
    for resolved in &found.paths {
        for (path, fault) in checker.faults(resolved) {
            if !groups.iter().any(|(known, ..)| *known == fault) {
                groups.push((fault.clone(), Vec::new(), Vec::new()));
            }
            if let Some((_, paths, nouns)) = groups.iter_mut().find(|(known, ..)| *known == fault) {
                add(paths, path);
                add(nouns, resolved.protected.kind.noun().to_owned());
            }
        }
    }
    let findings = groups.into_iter().map(|(fault, paths, nouns)| finding(fault, &paths, &nouns)).collect();
    let checked = Report::of(CHECK, findings, "files that grant access are protected from other users");
    Report::all([checked, checker.unchecked()])
}

fn add<T: PartialEq>(list: &mut Vec<T>, item: T) {
    if !list.contains(&item) {
        list.push(item);
    }
}

fn finding(fault: Fault, paths: &[&Path], nouns: &[String]) -> Finding {
    let listed: Vec<_> = paths.iter().take(LISTED_MAX).map(|path| path.display().to_string()).collect();
    let arguments: Vec<_> = listed.iter().map(|path| text::shell_word(path)).collect();
    let mut hint = fault.hint.replacen("{}", &arguments.join(" "), 1);
    let subject = match paths.len().saturating_sub(LISTED_MAX) {
        0 => text::and(&listed),
        more => {
            hint.push_str("; then run taskd doctor again for the remaining files");
            format!("{} and {more} more", listed.join(", "))
        }
    };
    Finding {
        id: fault.id,
        severity: fault.severity,
        problem: format!("{subject} {} {}", if paths.len() == 1 { "is" } else { "are" }, fault.state),
        consequence: fault.impact.replacen("{}", &text::and(nouns), 1),
        remedy: hint,
    }
}

/// Returns the finding ID for a confidential file that others can read, the consequence, and the step that must follow `chmod`.
fn disclosure(kind: Kind) -> Option<(&'static str, &'static str, &'static str)> {
    Some(match kind {
        Kind::NodeKey => (
            "certificate-readable",
            ", impersonate this node and run commands on every node",
            ", then issue a new key with taskd cert node --new",
        ),
        Kind::Credentials => ("auth-file-readable", ", modify all tasks and run commands on every node", ""),
        Kind::CaKey => (
            "ca-key-readable",
            " and issue certificates for any node or client",
            ", then replace the CA (see docs/guides/tls.md)",
        ),
        Kind::HttpKey | Kind::ClientKey | Kind::KeyStore => {
            ("key-readable", " and impersonate its owner", ", then replace the key")
        }
        Kind::ArchiveKey => {
            ("archive-key-readable", " and read or delete the archive", ", then replace the access key")
        }
        Kind::WebhookSecret => ("secret-readable", " and forge deliveries", ", then replace the secret"),
        Kind::Secret => ("secret-readable", "", ""),
        Kind::Record => ("data-readable", ", including stored tasks or the audit log", ""),
        _ => return None,
    })
}

struct Checker<'a> {
    found: &'a Permissions,
    users: Users<'a>,
}

impl Checker<'_> {
    fn faults<'r>(&self, resolved: &'r Resolved) -> Vec<(&'r Path, Fault)> {
        let Resolved { protected, parents, target } = resolved;
        let kind = protected.kind;
        // These files are optional, and the node neither reads nor creates them.
        if target.is_err() && matches!(kind, Kind::CaKey | Kind::ClientKey | Kind::KeyStore) {
            return Vec::new();
        }
        let mut faults = Vec::new();
        let mut in_sticky = false;
        for entry in parents {
            // Only in a sticky directory does the owner of a link decide who can replace it.
            let owner = protected.check_owner && (!entry.is_link || in_sticky);
            let found = [
                owner.then(|| self.foreign_parent(entry)).flatten(),
                (entry.is_dir && entry.mode & STICKY == 0).then(|| self.writable(entry)).flatten(),
                self.unreadable(kind, entry, true),
            ];
            faults.extend(found.into_iter().flatten().map(|fault| (entry.path.as_path(), fault)));
            in_sticky = entry.mode & STICKY != 0;
        }
        match target {
            Ok(entry) => {
                // Every user may connect to the socket, subject to the access rules. In a sticky data directory, other users
                // cannot replace the node's files.
                let is_shared = kind == Kind::Socket || (kind == Kind::Data && entry.mode & STICKY != 0);
                let found = [
                    protected.check_owner.then(|| self.foreign(kind, entry)).flatten(),
                    (!is_shared).then(|| self.writable(entry)).flatten(),
                    self.readable(kind, entry, parents),
                    self.unreadable(kind, entry, false),
                ];
                faults.extend(found.into_iter().flatten().map(|fault| (entry.path.as_path(), fault)));
            }
            Err(ErrorKind::NotFound) if kind == Kind::Secrets => faults.push((
                &protected.path,
                Fault::warning(
                    "secrets-missing",
                    "set as exec.secrets but does not exist".to_owned(),
                    "tasks that use secrets cannot run on this node".to_owned(),
                    "run install -d -m 700 {}, or correct exec.secrets".to_owned(),
                ),
            )),
            Err(_) => {}
        }
        faults
    }

    fn user_name(&self, uid: u32) -> String {
        self.found.users.get(&uid).cloned().unwrap_or_else(|| uid.to_string())
    }

    /// Returns the name of the entry's owner, unless that is root or the node's user, or either is unknown.
    fn untrusted_owner(&self, entry: &Entry) -> Option<String> {
        let (node, _) = self.users.node?;
        let is_trusted = [Some(0), Some(node), self.found.unmapped].contains(&Some(entry.owner));
        (!is_trusted).then(|| self.user_name(entry.owner))
    }

    fn foreign(&self, kind: Kind, entry: &Entry) -> Option<Fault> {
        let (owner, (node, name)) = (self.untrusted_owner(entry)?, self.users.node?);
        let new_owner = match kind {
            // Reported as `data-not-writable`.
            Kind::Data if node != 0 && entry.mode & 0o022 == 0 => return None,
            Kind::Config | Kind::Rules | Kind::Certificate | Kind::Hook | Kind::Binary | Kind::Unit => "root",
            Kind::CaKey => "root",
            _ => name,
        };
        Some(Fault::warning(
            "file-owner",
            format!("owned by {owner}, but the node runs as {name}"),
            format!("user {owner} can modify {{}}"),
            format!("run chown {} {{}}", text::shell_word(new_owner)),
        ))
    }

    fn foreign_parent(&self, entry: &Entry) -> Option<Fault> {
        let (owner, (_, name)) = (self.untrusted_owner(entry)?, self.users.node?);
        Some(Fault::warning(
            "directory-owner",
            format!("owned by {owner}, but the node runs as {name}"),
            format!("user {owner} can replace {{}}"),
            "move the node's files out of {}, or make root the owner".to_owned(),
        ))
    }

    fn writable(&self, entry: &Entry) -> Option<Fault> {
        let mode = entry.mode;
        let group = self.found.groups.get(&entry.group);
        let (by, who, bits) = if mode & 0o002 != 0 {
            ("all users".to_owned(), "any local user", if mode & 0o020 != 0 { "go" } else { "o" })
        } else if mode & 0o020 == 0 {
            return None;
        } else if entry.has_acl {
            ("the users and groups in an ACL".to_owned(), "those users", "g")
        } else if self.is_private_group(entry) {
            return None;
        } else {
            let name = group.map_or_else(|| entry.group.to_string(), |(name, _)| name.clone());
            (format!("group {name}"), "members of that group", "g")
        };
        let is_data = |it: &Resolved| it.protected.kind == Kind::Data && it.target.as_ref() == Ok(entry);
        let (id, verb) = match entry.is_dir {
            true if mode & 0o002 != 0 && self.found.paths.iter().any(is_data) => {
                ("data-writable-by-all", "replace")
            }
            true => ("directory-writable", "replace"),
            false => ("file-writable", "modify"),
        };
        Some(Fault::warning(
            id,
            format!("writable by {by} (mode {mode:o})"),
            format!("{who} can {verb} {{}}"),
            format!("run chmod {bits}-w {{}}"),
        ))
    }

    /// Returns true if the entry's group is the personal group of root, the node's user or the owner, and has no other member.
    fn is_private_group(&self, entry: &Entry) -> bool {
        let owner = self.user_name(entry.owner);
        let is_trusted = |name: &String| {
            name == "root" || *name == owner || self.users.node.is_some_and(|it| it.1 == name)
        };
        let group = self.found.groups.get(&entry.group);
        group.is_some_and(|(name, members)| is_trusted(name) && members.iter().all(is_trusted))
            && !self.unprivileged().any(|user| user.groups.contains(&entry.group))
    }

    /// Returns the users of tasks that are meant to have fewer rights than the node.
    fn unprivileged(&self) -> impl Iterator<Item = &Account> {
        let is_less = |user: &&Account| user.uid != 0 && self.users.node.is_some_and(|it| it.0 != user.uid);
        self.users.tasks.iter().filter(is_less)
    }

    /// Finds a confidential file that all users, or tasks, can read. Read access for any other group is considered intentional.
    fn readable(&self, kind: Kind, entry: &Entry, parents: &[Entry]) -> Option<Fault> {
        let (id, abuse, then) = disclosure(kind)?;
        let mut directories = parents.iter().filter(|parent| parent.is_dir);
        // Secret stores commonly protect only the directory. A key is reported wherever it is, because it gets copied.
        let is_exposed = entry.mode & 0o004 != 0
            && (!matches!(kind, Kind::Secret | Kind::WebhookSecret | Kind::Record)
                || directories.all(|it| it.mode & 0o001 != 0));
        let (by, who) = if is_exposed {
            ("all users".to_owned(), "any local user")
        } else {
            let can_read = |user: &&Account| {
                user.uid != entry.owner
                    && permits(entry, user, 0o444)
                    && parents.iter().all(|parent| permits(parent, user, 0o111))
            };
            (format!("the task user {}", self.unprivileged().find(can_read)?.name), "tasks")
        };
        let node =
            self.users.node.filter(|(uid, _)| *uid != 0 && *uid != entry.owner && is_read_by_node(kind));
        let chown = node.map(|(_, name)| format!(" and change the owner to {name}")).unwrap_or_default();
        Some(Fault::warning(
            id,
            format!("readable by {by} (mode {:o})", entry.mode),
            format!("{who} can read {{}}{abuse}"),
            format!("run chmod 600 {{}}{chown}{then}"),
        ))
    }

    /// Finds a file that the node cannot read, or a directory that it cannot enter. Its groups are unknown, so any group counts.
    fn unreadable(&self, kind: Kind, entry: &Entry, is_parent: bool) -> Option<Fault> {
        let (node, name) = self.users.node?;
        let is_closed =
            node != 0 && node != entry.owner && entry.mode & if is_parent { 0o011 } else { 0o044 } == 0;
        (is_closed && is_read_by_node(kind)).then(|| Fault {
            id: if kind == Kind::NodeKey { "certificate-unreadable" } else { "file-unreadable" },
            severity: Severity::Error,
            state: format!("not accessible to the node's user {name} (mode {:o})", entry.mode),
            impact: "the node cannot read {}".to_owned(),
            hint: format!("run chown {} {{}}", text::shell_word(name)),
        })
    }

    fn unchecked(&self) -> Report {
        let skipped = self.found.paths.iter().filter_map(|path| match path.target {
            Err(error) if error != ErrorKind::NotFound => Some((path.protected.path.display(), error)),
            _ => None,
        });
        let skipped: Vec<_> = skipped.map(|(path, error)| format!("{path} ({error})")).collect();
        let paths = (!skipped.is_empty()).then(|| format!("cannot inspect {}", text::and(&skipped)));
        let has_owners =
            self.found.paths.iter().any(|path| path.protected.check_owner && path.target.is_ok());
        let owners = (has_owners && self.users.node.is_none())
            .then(|| "cannot check file owners: the node's user is unknown until the node runs".to_owned());
        Report::all(paths.into_iter().chain(owners).map(|reason| Report::unchecked(CHECK, reason)))
    }
}

fn is_read_by_node(kind: Kind) -> bool {
    use Kind::{ArchiveKey, Certificate, Config, Credentials, HttpKey, NodeKey, Rules, Secret, Secrets};
    matches!(
        kind,
        Config
            | Rules
            | Certificate
            | NodeKey
            | HttpKey
            | Credentials
            | ArchiveKey
            | Secrets
            | Secret
            | Kind::WebhookSecret
    )
}

/// Returns true if `user` has the permission in `bits`, which contains it for the owner, the group and others.
fn permits(entry: &Entry, user: &Account, bits: u32) -> bool {
    let class = match () {
        () if user.uid == entry.owner => 0o700,
        () if user.groups.contains(&entry.group) => 0o070,
        () => 0o007,
    };
    entry.mode & bits & class != 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protected::Protected;

    const ROOT: Option<(u32, &str)> = Some((0, "root"));
    const SERVICE: Option<(u32, &str)> = Some((998, "taskd"));
    /// User and group `taskd-task`.
    const TASK: u32 = 997;
    /// User and group `ada`.
    const ADA: u32 = 1_000;
    /// A group with the member `ada`.
    const OPS: u32 = 50;

    /// Owner, group and mode.
    type Rights = (u32, u32, u32);
    const DIR: Rights = (0, 0, 0o755);

    fn resolved(kind: Kind, name: &str, parent: Rights, target: Rights) -> Resolved {
        let entry = |path: &str, (owner, group, mode): Rights, is_dir| Entry {
            path: path.into(),
            owner,
            group,
            mode,
            is_dir,
            ..Entry::default()
        };
        let path = format!("/d/{name}");
        Resolved {
            parents: vec![entry("/", DIR, true), entry("/d", parent, true)],
            target: Ok(entry(&path, target, matches!(kind, Kind::Data | Kind::Secrets))),
            protected: Protected::new(kind, path),
        }
    }

    fn judged(paths: Vec<Resolved>, node: Option<(u32, &str)>) -> Report {
        let users = [(0, "root"), (998, "taskd"), (TASK, "taskd-task"), (ADA, "ada")];
        let users = users.map(|(id, name)| (id, name.to_owned()));
        let mut found = Permissions { paths, unmapped: Some(65_534), ..Permissions::default() };
        found.groups = users.clone().map(|(id, name)| (id, (name, Vec::new()))).into();
        found.groups.insert(OPS, ("ops".to_owned(), vec!["ada".to_owned()]));
        found.users = users.into();
        let tasks = [Account { uid: TASK, name: "taskd-task".to_owned(), groups: vec![TASK] }];
        permissions(&found, Users { node, tasks: &tasks })
    }

    fn ids(report: &Report) -> Vec<&'static str> {
        report.findings.iter().map(|finding| finding.id).collect()
    }

    #[test]
    fn chown_hints_are_quoted() {
        let rules = resolved(Kind::Rules, "my rules", DIR, (0, 0, 0o600));
        let report = judged(vec![rules], Some((998, "task user")));
        assert_eq!(report.findings[0].remedy, "run chown 'task user' '/d/my rules'");
    }

    #[test]
    fn each_fault_has_one_finding() {
        use Kind::*;
        let rows: [(Kind, Rights, Rights, _, &[&str]); _] = [
            (Config, DIR, (0, 0, 0o644), ROOT, &[]),
            (Config, DIR, (0, 0, 0o664), ROOT, &[]),
            (Config, (ADA, ADA, 0o775), (ADA, ADA, 0o664), Some((ADA, "ada")), &[]),
            (Config, (0, 0, 0o1777), (0, 0, 0o644), ROOT, &[]),
            (Config, (65_534, 0, 0o755), (0, 0, 0o644), ROOT, &[]),
            (Config, DIR, (ADA, ADA, 0o644), None, &[]),
            (Config, DIR, (ADA, ADA, 0o644), ROOT, &["file-owner"]),
            (Config, (ADA, ADA, 0o755), (0, 0, 0o644), ROOT, &["directory-owner"]),
            (Config, (0, 0, 0o777), (0, 0, 0o644), ROOT, &["directory-writable"]),
            (Config, (0, OPS, 0o775), (0, 0, 0o644), ROOT, &["directory-writable"]),
            (Rules, DIR, (0, 0, 0o646), None, &["file-writable"]),
            (Rules, DIR, (0, OPS, 0o664), ROOT, &["file-writable"]),
            (Rules, DIR, (0, 0, 0o600), SERVICE, &["file-unreadable"]),
            (Rules, (0, 0, 0o700), (0, 0, 0o644), SERVICE, &["file-unreadable"]),
            (Hook, DIR, (TASK, 0, 0o755), ROOT, &["file-owner"]),
            (Certificate, DIR, (0, 0, 0o644), ROOT, &[]),
            (NodeKey, DIR, (0, 0, 0o600), ROOT, &[]),
            (NodeKey, DIR, (0, 998, 0o640), SERVICE, &[]),
            (NodeKey, DIR, (998, 0, 0o600), SERVICE, &[]),
            (NodeKey, DIR, (0, 0, 0o600), SERVICE, &["certificate-unreadable"]),
            (NodeKey, (0, 0, 0o700), (0, 0, 0o644), ROOT, &["certificate-readable"]),
            (NodeKey, DIR, (0, TASK, 0o640), ROOT, &["certificate-readable"]),
            (Credentials, DIR, (0, OPS, 0o640), ROOT, &[]),
            (Credentials, DIR, (0, 0, 0o604), ROOT, &["auth-file-readable"]),
            (CaKey, (0, 0, 0o700), (0, 0, 0o600), SERVICE, &[]),
            (CaKey, DIR, (0, 0, 0o644), ROOT, &["ca-key-readable"]),
            (HttpKey, DIR, (0, 0, 0o644), ROOT, &["key-readable"]),
            (Secrets, DIR, (0, 0, 0o1777), ROOT, &["directory-writable"]),
            (Secret, (0, 0, 0o700), (0, 0, 0o644), ROOT, &[]),
            (Secret, DIR, (0, 0, 0o644), ROOT, &["secret-readable"]),
            (Secret, (0, TASK, 0o750), (0, 0, 0o644), ROOT, &["secret-readable"]),
            (Record, DIR, (0, 0, 0o644), ROOT, &["data-readable"]),
            (Data, DIR, (0, 0, 0o1777), ROOT, &[]),
            (Data, DIR, (0, 0, 0o777), ROOT, &["data-writable-by-all"]),
            (Data, DIR, (ADA, 0, 0o711), ROOT, &["file-owner"]),
            (Socket, DIR, (0, 0, 0o666), ROOT, &[]),
            (Socket, (0, 0, 0o777), (0, 0, 0o666), ROOT, &["directory-writable"]),
            (Socket, (0, 0, 0o1777), (ADA, 0, 0o666), ROOT, &["file-owner"]),
        ];
        for (kind, parent, target, node, expected) in rows {
            let path = resolved(kind, "f", parent, target);
            assert_eq!(ids(&judged(vec![path.clone()], node)), expected, "{path:?} as {node:?}");
        }
    }

    #[test]
    fn an_acl_and_the_owner_of_a_link_can_grant_write_access() {
        let mut path = resolved(Kind::Config, "f", DIR, (0, 0, 0o664));
        path.target.as_mut().unwrap().has_acl = true;
        assert_eq!(ids(&judged(vec![path], ROOT)), ["file-writable"]);
        for (mode, expected) in [(0o755, &[][..]), (0o1777, &["directory-owner"])] {
            let mut path = resolved(Kind::Config, "f", (0, 0, mode), (0, 0, 0o644));
            path.parents.push(Entry { owner: ADA, mode: 0o777, is_link: true, ..Entry::default() });
            assert_eq!(ids(&judged(vec![path], ROOT)), expected);
        }
    }

    #[test]
    fn equal_faults_share_a_finding() {
        let open = |kind, name| resolved(kind, name, (0, 0, 0o777), (0, 0, 0o600));
        let report = judged(vec![open(Kind::Config, "a"), open(Kind::NodeKey, "b")], ROOT);
        let expected = Finding::warning(
            "directory-writable",
            "/d is writable by all users (mode 777)",
            "any local user can replace the node configuration file and the node's private key",
            "run chmod go-w /d",
        );
        assert_eq!(report.findings, [expected]);

        let names = ["a", "it's", "c", "d", "e", "f", "g"];
        let report = judged(names.map(|name| resolved(Kind::Secret, name, DIR, (0, 0, 0o644))).into(), ROOT);
        let [finding] = report.findings.as_slice() else { panic!("{report:?}") };
        assert!(finding.problem.ends_with("/d/e and 2 more are readable by all users (mode 644)"));
        assert!(finding.remedy.starts_with(r"run chmod 600 /d/a '/d/it'\''s' /d/c"), "{finding:?}");
    }

    #[test]
    fn a_path_that_cannot_be_inspected_is_reported_as_unchecked() {
        let without = |kind, error| {
            let report = judged(vec![Resolved { target: Err(error), ..resolved(kind, "f", DIR, DIR) }], ROOT);
            (ids(&report), report.unchecked.len())
        };
        assert_eq!(without(Kind::CaKey, ErrorKind::PermissionDenied), (vec![], 1));
        assert_eq!(without(Kind::CaKey, ErrorKind::NotFound), (vec![], 0));
        assert_eq!(without(Kind::Secrets, ErrorKind::NotFound), (vec!["secrets-missing"], 0));
    }
}
