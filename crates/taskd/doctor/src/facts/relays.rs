//! Local proxies and TCP relays, with their command lines and the configuration files that can be found.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use access::{Relay, User};

/// The maximum number of files that are read for one relay, and the maximum number of bytes from each.
const FILES_MAX: usize = 256;
const FILE_BYTES_MAX: u64 = 256 * 1024;

/// A running relay.
#[derive(Clone, Debug)]
pub(crate) struct Configured {
    pub(crate) relay: Relay,
    pub(crate) user: User,
    /// Whether the node recognizes the relay's TCP connections by their control group.
    pub(crate) is_service: bool,
    /// The command line, and then the text of each configuration file without comments.
    pub(crate) texts: Vec<String>,
}

/// Returns one worker process of each relay. A master process can run as root, but opens no connections.
pub(crate) fn read() -> Vec<Configured> {
    let all: Vec<_> = Relay::running(None).map(|relay| (parent(relay.pid), relay)).collect();
    let mut seen = BTreeSet::new();
    let workers = all.iter().filter(|(_, relay)| all.iter().all(|(parent, _)| *parent != Some(relay.pid)));
    let configured = workers.filter_map(|(parent, relay)| {
        // nginx overwrites the command lines of its workers.
        let master = parent.filter(|pid| all.iter().any(|(_, it)| it.pid == *pid)).unwrap_or(relay.pid);
        let texts = seen.insert((master, relay.user)).then(|| texts(master, relay.program))?;
        Some(Configured {
            is_service: relay.is_proxy_service(),
            relay: relay.clone(),
            user: User::look_up(relay.user),
            texts,
        })
    });
    configured.collect()
}

fn parent(pid: u32) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok()
}

fn texts(pid: u32, program: &str) -> Vec<String> {
    let process = PathBuf::from(format!("/proc/{pid}"));
    let line = fs::read(process.join("cmdline")).unwrap_or_default();
    let line = String::from_utf8_lossy(&line).replace('\0', " ");
    let is_config = |word: &&str| [".cfg", ".conf", ".yaml"].iter().any(|end| word.ends_with(end));
    let mut files: Vec<_> =
        line.split(' ').filter(is_config).map(|it| process.join("cwd").join(it)).collect();
    let (main, included): (_, &[_]) = match program {
        "nginx" => (Some("/etc/nginx/nginx.conf"), &["/etc/nginx/conf.d", "/etc/nginx/sites-enabled"]),
        "rinetd" => (Some("/etc/rinetd.conf"), &[]),
        _ => (None, &[]),
    };
    if let Some(main) = main.map(PathBuf::from).filter(|main| files.iter().all(|file| file == main)) {
        let entries = included.iter().filter_map(|dir| fs::read_dir(dir).ok()).flatten().flatten();
        files = entries.map(|entry| entry.path()).chain([main]).take(FILES_MAX).collect();
    }
    [line].into_iter().chain(files.iter().take(FILES_MAX).filter_map(|file| without_comments(file))).collect()
}

fn without_comments(path: &Path) -> Option<String> {
    // Any user can put the name of a device or a pipe on a command line.
    fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
    let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path).ok()?;
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    let text = String::from_utf8_lossy(&bytes);
    Some(text.lines().filter_map(|line| line.split('#').next()).collect::<Vec<_>>().join("\n"))
}
