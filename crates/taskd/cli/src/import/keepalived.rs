//! `taskd import keepalived`: reads one configuration per node, and prints cluster configuration.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use atomic_file::if_exists;
use clap::Args;
use keepalived::{File, Includes, NODES_MAX, Severity};
use proto::NodeId;
use text::Unreadable;

use super::{TOTAL_BYTES_MAX, read, usage};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output;

/// The maximum number of files that one `include` can match.
const INCLUDED_MAX: usize = 1000;

#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  taskd import keepalived n1=lb1/keepalived.conf n2=lb2/keepalived.conf > vips.toml
  taskd import keepalived n1.conf n2.conf

The command changes nothing. Pass the files of all nodes together: instances
that share an address become one service, which only those nodes can hold. The
services are disabled. Enable each one after stopping keepalived on its nodes.

Each statement without an exact equivalent is reported on stderr with its line:
  not imported   the behavior changes; the exit code is 1
  warning        imported with a difference, or needs a setting on the nodes
  not needed     configures a mechanism that taskd does not use

If a file cannot be read, nothing is printed and the exit code is 2. See
docs/guides/keepalived.md for the differences from keepalived.")]
pub(crate) struct KeepalivedArgs {
    /// The keepalived.conf of each node; `-` reads standard input [default NODE: from router_id, or from the path]
    #[arg(required = true, value_name = "[NODE=]FILE")]
    files: Vec<PathBuf>,
}

pub(super) fn run(args: &KeepalivedArgs) -> Result<Exit, Failure> {
    if args.files.len() > NODES_MAX {
        return Err(usage(&format!("too many files; the limit is {NODES_MAX}")));
    }
    let files = args.files.iter().map(|argument| file(argument)).collect::<Result<Vec<_>, _>>()?;
    let conversion = keepalived::convert(&files, &FileSystem).map_err(|error| usage(&error.to_string()))?;
    output::raw(conversion.text.as_bytes())?;
    for finding in &conversion.findings {
        output::eprint_line(&format!("taskd: {finding}"));
    }
    for note in &conversion.notes {
        output::eprint_line(&format!("taskd: note: {note}"));
    }
    let count = |severity| conversion.findings.iter().filter(|finding| finding.severity == severity).count();
    output::eprint_line(&format!(
        "taskd: imported {} from {}; {} not imported, {}",
        text::plural(conversion.services, "service"),
        text::plural(files.len(), "file"),
        text::plural(count(Severity::NotImported), "statement"),
        text::plural(count(Severity::Warning), "warning"),
    ));
    Ok(if count(Severity::NotImported) == 0 { Exit::Ok } else { Exit::Failure })
}

fn file(argument: &Path) -> Result<File, Failure> {
    let named =
        argument.to_str().and_then(|text| text.split_once('=')).filter(|(node, _)| !node.contains('/'));
    let (node, path) = match named {
        Some((node, path)) => {
            (Some(node.parse::<NodeId>().map_err(|error| usage(&error.to_string()))?), Path::new(path))
        }
        None => (None, argument),
    };
    let text = if path == Path::new("-") { read(io::stdin().lock()) } else { read_path(path) };
    let text = text.map_err(|error| usage(&format!("cannot read {}: {error}", path.display())))?;
    Ok(File { node, path: path.to_owned(), text })
}

fn read_path(path: &Path) -> Result<String, Unreadable> {
    read(fs::File::open(path)?)
}

struct FileSystem;

impl Includes for FileSystem {
    fn read(&self, pattern: &Path) -> Result<Vec<(PathBuf, String)>, String> {
        let (mut files, mut total_bytes) = (Vec::new(), 0);
        for path in matching(pattern).map_err(|error| error.to_string())? {
            // Opening a FIFO would block.
            if !fs::metadata(&path).map_err(|error| error.to_string())?.is_file() {
                continue;
            }
            let text = read_path(&path).map_err(|error| format!("{}: {error}", path.display()))?;
            total_bytes += text.len();
            if total_bytes > TOTAL_BYTES_MAX {
                return Err(format!("the files exceed the total limit of {TOTAL_BYTES_MAX} bytes"));
            }
            files.push((path, text));
        }
        Ok(files)
    }
}

/// Returns the sorted paths that match a pattern, whose file name can contain `*` and `?`.
fn matching(pattern: &Path) -> io::Result<Vec<PathBuf>> {
    let name = pattern.file_name().unwrap_or_default().to_string_lossy();
    let directory = pattern.parent().unwrap_or(Path::new(""));
    if name.contains(['[', '{']) || directory.to_string_lossy().contains(['*', '?']) {
        return Err(io::Error::other("only * and ? in the file name are supported"));
    }
    if !name.contains(['*', '?']) {
        return Ok(vec![pattern.to_owned()]);
    }
    let Some(entries) = if_exists(fs::read_dir(Path::new(".").join(directory)))? else {
        return Ok(Vec::new());
    };
    let mut paths = Vec::new();
    for entry in entries {
        let found = entry?.file_name();
        if is_match(&name, &found.to_string_lossy()) {
            paths.push(directory.join(found));
        }
        if paths.len() > INCLUDED_MAX {
            return Err(io::Error::other(format!("more than {INCLUDED_MAX} files match")));
        }
    }
    paths.sort();
    Ok(paths)
}

/// Matches a file name as a shell does, so a wildcard does not match a leading dot.
fn is_match(pattern: &str, name: &str) -> bool {
    let chars: Vec<_> = name.chars().collect();
    // Whether the pattern so far matches the prefix of each length.
    let mut matched: Vec<_> = (0..=chars.len()).map(|length| length == 0).collect();
    for wanted in pattern.chars() {
        let before = matched.clone();
        matched[0] &= wanted == '*';
        for (index, c) in chars.iter().enumerate() {
            matched[index + 1] = match wanted {
                '*' => matched[index] || before[index + 1],
                _ => before[index] && (wanted == '?' || wanted == *c),
            };
        }
    }
    matched[chars.len()] && (!name.starts_with('.') || pattern.starts_with('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn includes_match_files_as_a_shell_does() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["b.conf", "a.conf", ".hidden.conf", "a.conf.bak", "ab.conf"] {
            fs::write(directory.path().join(name), name).unwrap();
        }
        let included = |pattern| {
            let files = FileSystem.read(&directory.path().join(pattern))?;
            Ok::<_, String>(files.into_iter().map(|(_, text)| text).collect::<Vec<_>>().join(" "))
        };
        assert_eq!(included("*.conf").unwrap(), "a.conf ab.conf b.conf");
        assert_eq!(included("?.conf*").unwrap(), "a.conf a.conf.bak b.conf");
        assert_eq!(included("missing/*").unwrap(), "");
        assert!(included("missing.conf").is_err() && included("*/a.conf").is_err());
    }
}
