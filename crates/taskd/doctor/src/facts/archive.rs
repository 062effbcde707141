//! The archive that a node's configuration selects: its directory, or the files for S3. The storage server is never contacted.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use node_config::{Config, EffectiveArchive, is_eligible_for_default_archive};
use rustix::fs::{StatVfsMountFlags, statvfs};

use super::permissions::{self, Resolved};
use super::volume::{self, Keeps};
use crate::protected::{Kind, Protected};

/// The variables that make up an access key.
pub(crate) const KEY_VARIABLES: [&str; 2] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];

/// Upper bound on the size of a credentials file, in bytes.
const CREDENTIALS_BYTES_MAX: usize = 64 << 10;

/// The archive of this machine's node.
#[derive(Clone, Debug, Default)]
pub(crate) enum Archive {
    /// The configuration or the data directory cannot be read.
    #[default]
    Unknown,
    None,
    /// A directory inside the data directory, which the checks of the data directory cover.
    InDataDirectory(PathBuf),
    Directory(Box<Directory>),
    Bucket(Bucket),
}

/// A directory outside the data directory. It need not exist.
#[derive(Clone, Debug)]
pub(crate) struct Directory {
    pub(crate) resolved: Resolved,
    pub(crate) keeps: Keeps,
    pub(crate) is_read_only: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Bucket {
    pub(crate) url: String,
    /// The referenced files that the node cannot use, each with its key and the reason.
    pub(crate) unusable: Vec<(&'static str, PathBuf, String)>,
    /// The referenced files that this user may not read.
    pub(crate) denied: Vec<PathBuf>,
    /// Whether the environment of this process has an access key.
    pub(crate) has_key_variables: bool,
}

pub(crate) fn read(config: &Config) -> Archive {
    let data_dir = &config.node.data_dir;
    let Some(archive) = EffectiveArchive::of(config, is_eligible_for_default_archive(data_dir)) else {
        let is_hidden = config.archive.url.is_none()
            && config.coordination.embedded
            && data_dir.join("archive").try_exists().is_err();
        return if is_hidden { Archive::Unknown } else { Archive::None };
    };
    match archive.directory() {
        Some(path) if archive.is_default || path.starts_with(data_dir) => {
            Archive::InDataDirectory(path.to_owned())
        }
        Some(path) => Archive::Directory(Box::new(directory(path))),
        None => Archive::Bucket(bucket(archive.url, &config.archive)),
    }
}

fn directory(path: &Path) -> Directory {
    let mounted = statvfs(volume::existing(path));
    Directory {
        resolved: permissions::resolve(Protected::of_any_owner(Kind::Archive, path)),
        keeps: volume::read(path).map_or(Keeps::Files, |volume| volume.keeps),
        is_read_only: mounted.is_ok_and(|mounted| mounted.f_flag.contains(StatVfsMountFlags::RDONLY)),
    }
}

fn bucket(url: String, settings: &node_config::Archive) -> Bucket {
    let has_key_variables =
        KEY_VARIABLES.iter().all(|name| std::env::var_os(name).is_some_and(|value| !value.is_empty()));
    let mut bucket = Bucket { url, has_key_variables, ..Bucket::default() };
    let files: [(_, _, _, &[&str]); 2] = [
        ("archive.credentials_file", &settings.credentials_file, CREDENTIALS_BYTES_MAX, &KEY_VARIABLES),
        ("archive.ca_file", &settings.ca_file, 8 << 20, &["BEGIN CERTIFICATE"]),
    ];
    for (key, path, bytes_max, required) in files {
        let Some(path) = path else { continue };
        let reason = match text::read_utf8(path, bytes_max) {
            Ok(text) => missing(&text, required).map(|name| format!("it does not contain {name}")),
            Err(text::Unreadable::Io(error)) if error.kind() == ErrorKind::PermissionDenied => {
                bucket.denied.push(path.clone());
                None
            }
            Err(error) => Some(error.to_string()),
        };
        bucket.unusable.extend(reason.map(|reason| (key, path.clone(), reason)));
    }
    bucket
}

/// Returns the first of `names` that occurs in `text` only in comments or not at all, ignoring case.
fn missing<'a>(text: &str, names: &[&'a str]) -> Option<&'a str> {
    let text = text.to_ascii_uppercase();
    let lines = || text.lines().filter(|line| !line.trim_start().starts_with(['#', ';']));
    names.iter().copied().find(|name| !lines().any(|line| line.contains(name)))
}
