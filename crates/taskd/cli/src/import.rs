//! `taskd import crontab`: reads crontabs and the settings of this machine, and prints cluster configuration.

mod keepalived;

use std::fmt::Display;
use std::fs;
use std::io::{self, ErrorKind, Read};
use std::path::{self, Path, PathBuf};

use clap::{Args, Subcommand, ValueEnum};
use crontab::{FILE_BYTES_MAX, File, Machine, Options, Placement};
use nix::unistd::User;
use node::config::{self, Flags};
use proto::NodeId;
use text::Unreadable;

use super::failure::Failure;
use super::output::{self, clean};
use crate::exit::Exit;

const NODE_FILE: &str = "/etc/taskd/taskd.toml";

/// The maximum total size of the input files, in bytes. A cluster configuration could hold only a fraction of that.
const TOTAL_BYTES_MAX: usize = 4 * FILE_BYTES_MAX;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Convert crontabs to schedules, and print them as cluster configuration
    Crontab(CrontabArgs),
    /// Convert keepalived configurations to virtual IP services, and print them as cluster configuration
    Keepalived(keepalived::KeepalivedArgs),
}

#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  taskd import crontab /etc/crontab /etc/cron.d/* > cron.toml
  crontab -l | taskd import crontab --user alice -
  taskd import crontab --on every-node /etc/cron.d/cleanup

The command changes nothing. Run it on the machine that has the crontabs,
because it reads that machine's users, home directories and time zone. Add the
output to the cluster configuration, and then remove the jobs from cron.

A line that cannot be imported is reported on stderr and kept as a comment in
the output, and the exit code is 1. If a file cannot be read, nothing is printed
and the exit code is 2. See docs/guides/cron.md for the differences from cron.")]
pub(crate) struct CrontabArgs {
    /// Crontab files; `-` reads standard input
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Format of the files [default: detected from the path and the content]
    #[arg(long, value_enum, value_name = "FORMAT")]
    format: Option<Format>,
    /// User that runs the jobs of user crontabs [default: the file name, for files in /var/spool/cron]
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Where the jobs run
    #[arg(long, value_enum, default_value_t = On::This, value_name = "NODES")]
    on: On,
    /// Name of the node for `--on this-node` [default: from the node configuration, or the host name]
    #[arg(long, value_name = "NAME")]
    node: Option<NodeId>,
    /// Node configuration file [default: /etc/taskd/taskd.toml, if it exists]
    #[arg(long, value_name = "FILE", env = "TASKD_CONFIG")]
    config: Option<PathBuf>,
    /// IANA time zone of the schedules [default: this machine's time zone]
    #[arg(long, value_name = "ZONE")]
    tz: Option<String>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Format {
    /// Five time fields and a command, as printed by `crontab -l`
    User,
    /// Five time fields, a user and a command, as in /etc/crontab and /etc/cron.d
    System,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum On {
    /// Only on this node, as under cron
    #[value(name = "this-node")]
    This,
    /// Once on each node
    #[value(name = "every-node")]
    Every,
    /// Once in the cluster, on any available node
    #[value(name = "any-node")]
    Any,
}

pub(super) fn run(command: &Command) -> Result<Exit, Failure> {
    match command {
        Command::Crontab(args) => crontabs(args),
        Command::Keepalived(args) => keepalived::run(args),
    }
}

fn crontabs(args: &CrontabArgs) -> Result<Exit, Failure> {
    let options = options(args)?;
    let files = read_all(&args.files)?;
    let conversion =
        crontab::convert(&files, &options, &ThisMachine).map_err(|error| usage(&error.to_string()))?;
    output::raw(conversion.text.as_bytes())?;
    for finding in &conversion.findings {
        output::eprint_line(&format!("taskd: {finding}"));
    }
    for note in conversion.notes.iter().chain(&environment_note()) {
        output::eprint_line(&format!("taskd: note: {}", clean(note)));
    }
    let rejected = conversion.findings.iter().filter(|finding| finding.is_rejection).count();
    output::eprint_line(&format!(
        "taskd: imported {} of {}; {} not imported, {}",
        conversion.imported,
        text::plural(conversion.jobs, "job"),
        text::plural(rejected, "line"),
        text::plural(conversion.findings.len() - rejected, "warning"),
    ));
    Ok(if rejected == 0 { Exit::Ok } else { Exit::Failure })
}

fn options(args: &CrontabArgs) -> Result<Options, Failure> {
    let placement = match (args.on, &args.node) {
        (On::This, Some(node)) => Placement::Node(node.clone()),
        (On::This, None) => Placement::Node(this_node(args.config.as_deref())?),
        (_, Some(_)) => return Err(usage("--node applies only to --on this-node")),
        (On::Every, None) => Placement::EveryNode,
        (On::Any, None) => Placement::AnyNode,
    };
    let format = args.format.map(|format| match format {
        Format::User => crontab::Format::User,
        Format::System => crontab::Format::System,
    });
    if format == Some(crontab::Format::System) && args.user.is_some() {
        return Err(usage("--user does not apply to --format system, in which each job names its user"));
    }
    let zone = args.tz.clone().or_else(machine_zone);
    Ok(Options {
        format,
        user: args.user.clone(),
        placement,
        zone: zone.ok_or_else(|| usage("cannot determine this machine's time zone; specify it with --tz"))?,
        mail_domain: first_line("/etc/mailname").unwrap_or_else(|| "localhost".to_owned()),
        now_ms: output::now_ms(),
    })
}

/// Reads all files or none, because applying a partial result would remove the schedules of the missing files.
fn read_all(paths: &[PathBuf]) -> Result<Vec<File>, Failure> {
    let (mut files, mut total_bytes) = (Vec::new(), 0);
    for path in paths {
        let (label, path, text) = if path == Path::new("-") {
            ("standard input".to_owned(), None, read(io::stdin().lock()))
        } else {
            let text = fs::File::open(path).map_err(Unreadable::from).and_then(read);
            (path.display().to_string(), path::absolute(path).ok(), text)
        };
        let text = text.map_err(|error| usage(&format!("cannot read {label}: {error}")))?;
        total_bytes += text.len();
        if total_bytes > TOTAL_BYTES_MAX {
            return Err(usage(&format!("the files exceed the total limit of {TOTAL_BYTES_MAX} bytes")));
        }
        files.push(File { label, path, text });
    }
    Ok(files)
}

fn read(source: impl Read) -> Result<String, Unreadable> {
    let mut bytes = Vec::new();
    source.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > FILE_BYTES_MAX {
        return Err(Unreadable::TooLarge(FILE_BYTES_MAX));
    }
    Ok(text::decode(bytes)?.text)
}

/// Returns the name that `taskd serve` would give this node.
fn this_node(file: Option<&Path>) -> Result<NodeId, Failure> {
    let default = Path::new(NODE_FILE);
    let file = file.or_else(|| default.try_exists().unwrap_or(true).then_some(default));
    let name = || {
        let node_id = file.map(configured_id).transpose()?.flatten();
        let loaded = config::load(None, &Flags { node_id, embedded: true, ..Flags::default() });
        loaded.map(|config| config.node.id).map_err(|error| error.to_string())
    };
    name().map_err(|error| {
        usage(&format!("cannot determine this node's name; specify it with --node: {error}"))
    })
}

/// Reads only `node.id`, because the other settings can refer to files that the caller may not read.
fn configured_id(file: &Path) -> Result<Option<String>, String> {
    let failed = |error: &dyn Display| format!("cannot read {}: {error}", file.display());
    let text = text::read_utf8(file, FILE_BYTES_MAX).map_err(|error| failed(&error))?;
    text::check_toml_depth(&text).map_err(|error| failed(&error))?;
    let table = text.parse::<toml::Table>().map_err(|error| failed(&error.message()))?;
    let id = table.get("node").and_then(|node| node.get("id"));
    Ok(id.map(|id| id.as_str().map_or_else(|| id.to_string(), str::to_owned)))
}

/// Returns the time zone in which cron runs. The caller's `TZ` does not affect cron.
pub(super) fn machine_zone() -> Option<String> {
    match fs::read_link("/etc/localtime") {
        Ok(target) => {
            let linked = target.to_str().and_then(|target| target.split_once("zoneinfo/"));
            let name = linked.map(|(_, name)| name.trim_start_matches("posix/").to_owned());
            name.or_else(|| first_line("/etc/timezone"))
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Some("UTC".to_owned()),
        Err(_) => first_line("/etc/timezone"),
    }
}

/// Returns a note if cron's PAM session gives jobs variables that tasks do not get.
fn environment_note() -> Option<String> {
    let text = text::read_utf8(Path::new("/etc/environment"), FILE_BYTES_MAX).ok()?;
    let names = text.lines().filter_map(|line| Some(line.split_once('=')?.0.trim()));
    let names: Vec<_> = names.filter(|name| !name.starts_with('#') && *name != "PATH").collect();
    (!names.is_empty()).then(|| {
        format!("taskd does not read /etc/environment; add to env what the jobs need: {}", names.join(", "))
    })
}

fn first_line(path: &str) -> Option<String> {
    let text = text::read_utf8(Path::new(path), FILE_BYTES_MAX).ok()?;
    text.lines().map(str::trim).find(|line| !line.is_empty()).map(str::to_owned)
}

fn usage(message: &str) -> Failure {
    Failure::new(Exit::Usage, clean(message))
}

struct ThisMachine;

impl Machine for ThisMachine {
    fn home(&self, user: &str) -> Option<String> {
        Some(User::from_name(user).ok()??.dir.to_string_lossy().into_owned())
    }

    fn lacks_directory(&self, path: &str) -> bool {
        // The job's user may have access to a directory that the caller cannot see.
        fs::metadata(path)
            .map_or_else(|error| error.kind() != ErrorKind::PermissionDenied, |found| !found.is_dir())
    }

    fn processors(&self) -> usize {
        std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
    }
}
