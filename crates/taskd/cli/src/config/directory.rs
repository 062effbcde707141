//! Reads a cluster configuration from a directory.

use std::path::{Path, PathBuf};

use cluster_config::{ClusterConfig, Combined, File, TEXT_BYTES_MAX};

use crate::exit::Exit;
use crate::failure::Failure;
use crate::node_file;
use crate::output::{self, clean};

/// The maximum number of directory entries that are examined, which also bounds a symbolic link loop.
const ENTRIES_MAX: usize = 10_000;

/// The maximum depth of subdirectories.
const DEPTH_MAX: usize = 8;

/// Reads and parses the `.toml` files in a directory and its subdirectories, in the order of their paths.
pub(super) fn read(directory: &Path) -> Result<(Combined, ClusterConfig), Failure> {
    let usage = |message| Failure::new(Exit::Usage, message);
    let (mut files, mut bytes) = (Vec::new(), 0);
    for path in paths(directory).map_err(usage)? {
        let text = super::text(&path)?;
        if node_file::is_node_file(&text) || node_file::is_access_file(&text) {
            return Err(usage(format!(
                "{} is a node configuration or access rules file; keep the cluster configuration in a directory of its own",
                path.display()
            )));
        }
        bytes += text.len();
        if bytes > TEXT_BYTES_MAX {
            return Err(usage(format!(
                "the files in {} exceed {TEXT_BYTES_MAX} bytes together",
                directory.display()
            )));
        }
        let name = path.strip_prefix(directory).unwrap_or(&path).to_string_lossy();
        files.push(File { name: text::escape(&name, text::is_hidden), text });
    }
    if files.is_empty() {
        return Err(usage(format!("{} contains no .toml files", directory.display())));
    }
    Combined::parse(&files, output::now_ms()).map_err(|errors| {
        let lines: String = errors.0.iter().map(|error| format!("\n  {}", clean(error))).collect();
        usage(format!("{} is invalid:{lines}", directory.display()))
    })
}

/// Lists the files. Hidden entries are skipped, so the files of a Kubernetes ConfigMap are found only through their links.
fn paths(directory: &Path) -> Result<Vec<PathBuf>, String> {
    let unreadable = |path: &Path, error| format!("cannot read {}: {error}", path.display());
    let (mut found, mut pending, mut count) = (Vec::new(), vec![(directory.to_owned(), 0)], 0);
    while let Some((parent, depth)) = pending.pop() {
        for entry in parent.read_dir().map_err(|error| unreadable(&parent, error))? {
            let entry = entry.map_err(|error| unreadable(&parent, error))?;
            count += 1;
            if count > ENTRIES_MAX || depth > DEPTH_MAX {
                return Err(format!(
                    "{} has more than {ENTRIES_MAX} entries or {DEPTH_MAX} levels of subdirectories",
                    directory.display()
                ));
            }
            let (name, path) = (entry.file_name().to_string_lossy().to_ascii_lowercase(), entry.path());
            if name.starts_with(['.', '#']) || name.ends_with('~') || name == "lost+found" {
                continue;
            }
            // A broken link may refer to a missing file or directory, whose sections an apply would remove.
            let metadata = path.metadata().map_err(|error| unreadable(&path, error))?;
            match name.rsplit_once('.') {
                _ if metadata.is_dir() => pending.push((path, depth + 1)),
                Some((_, "toml")) if metadata.is_file() => found.push(path),
                Some((_, "toml")) => return Err(format!("{} is not a regular file", path.display())),
                _ => {}
            }
        }
    }
    found.sort();
    Ok(found)
}
