//! Access to the directory or bucket. Every operation has a deadline, and connects when it has to.

mod credentials;
mod directory;
mod error;
mod http;
mod s3;
#[cfg(test)]
mod tests;
mod usage;
mod values;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt as _;
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore, ObjectStoreExt as _, PutMode};
use proto::ClusterId;
use tokio::time::timeout;

use self::directory::Directory;
pub(crate) use self::directory::check_space;
pub(crate) use self::error::Error;
use self::error::Kind;
use self::s3::S3;
pub(crate) use self::usage::directory_bytes;
use crate::format::FILE_BYTES_MAX;
use crate::layout::{self, DAY_MS, FileName, Stream};
use crate::location::{Location, Place};

/// The deadline of an operation that transfers little data.
const TIMEOUT: Duration = Duration::from_secs(15);
/// The deadline of a download or listing, whose size is not known in advance.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// The slowest upload that meets its deadline, in bytes per second.
const UPLOAD_RATE_MIN: u64 = 64 << 10;
/// The maximum size of `cluster.json`, in bytes.
const MANIFEST_BYTES_MAX: u64 = 1 << 20;
/// The maximum number of files of one stream and day. It bounds the memory of a listing.
const DAY_FILES_MAX: usize = 1_000_000;

/// A data file in the storage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stored {
    pub(crate) name: FileName,
    pub(crate) bytes: u64,
}

/// The result of a successful upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Put {
    Created,
    /// An earlier upload has created the file, possibly with other contents. It is unchanged.
    Existed,
}

/// The storage of an archive. Clones share their connections.
#[derive(Clone, Debug)]
pub(crate) struct Store(Arc<Backend>);

#[derive(Debug)]
enum Backend {
    Directory(Directory),
    Bucket(S3),
}

/// The purpose of an operation, which determines what a directory checks first.
#[derive(Clone, Copy, Debug)]
enum Access {
    Data,
    /// An upload of this many bytes.
    Upload(u64),
    /// An upload of this many bytes of a large value, which leaves more space free.
    Value(u64),
    /// An operation on `cluster.json`, which does not have to exist.
    Manifest,
}

impl Store {
    /// Creates a store without accessing the storage.
    pub(crate) fn new(location: &Location) -> Self {
        Self(Arc::new(match &location.0 {
            Place::Directory(root) => Backend::Directory(Directory::new(root.clone())),
            Place::Bucket(bucket) => Backend::Bucket(S3::new(bucket.clone())),
        }))
    }

    /// Makes all operations on a directory's data files fail unless the manifest of `cluster` has this ID. Otherwise, an unmounted
    /// volume would appear as an empty archive.
    pub(crate) fn require_manifest(&self, cluster: ClusterId, id: &str) {
        if let Backend::Directory(directory) = &*self.0 {
            directory.require(cluster, id);
        }
    }

    /// Creates a data file, unless its name exists.
    pub(crate) async fn put(&self, name: &FileName, bytes: Bytes) -> Result<Put, Error> {
        let access = Access::Upload(bytes.len() as u64);
        self.create(&name.to_string(), bytes, access).await
    }

    async fn create(&self, path: &str, bytes: Bytes, access: Access) -> Result<Put, Error> {
        let within = TIMEOUT + Duration::from_secs(bytes.len() as u64 / UPLOAD_RATE_MIN);
        self.run("write", path, within, async {
            let (objects, key) = self.open(path, access).await?;
            let put = match self.write(path, bytes.clone(), PutMode::Create).await {
                Ok(()) => Ok(Put::Created),
                // A conflict with another request does not prove that the file exists.
                Err(error) if matches!(error.kind, Kind::Exists | Kind::Unsupported) => {
                    if exists(&*objects, &key).await? {
                        Ok(Put::Existed)
                    } else if error.kind == Kind::Unsupported {
                        self.write(path, bytes, PutMode::Overwrite).await?;
                        Ok(Put::Created)
                    } else {
                        Err(error)
                    }
                }
                // Some proxies close the connection when a request is too large.
                Err(error) if matches!(*self.0, Backend::Bucket(_)) && error.may_be_aborted() => {
                    let is_absent = exists(&*objects, &key).await == Ok(false);
                    Err(if is_absent { Error::new(Kind::Aborted, error) } else { error })
                }
                Err(error) => Err(error),
            }?;
            // The volume may have been unmounted since the first check.
            self.open(path, Access::Data).await.map(|_| put)
        })
        .await
    }

    /// Checks that the storage accepts a file of this size in the directory of `name`, by writing and deleting one.
    pub(crate) async fn rehearse(&self, name: &FileName, length: usize) -> Result<(), Error> {
        let day = format!("{}/{}", layout::directory(name.cluster, name.stream), layout::day(name.at_ms));
        let within = TIMEOUT + Duration::from_secs(length as u64 / UPLOAD_RATE_MIN);
        self.run("write to", &day, within, async {
            let path = format!("{day}/probe");
            let (objects, key) = self.open(&path, Access::Upload(length as u64)).await?;
            // The request is conditional like that of a data file, because the condition may be what the server rejects.
            let bytes = Bytes::from(vec![0_u8; length]);
            match self.write(&path, bytes.clone(), PutMode::Create).await {
                Err(error) if matches!(error.kind, Kind::Exists | Kind::Unsupported) => {
                    self.write(&path, bytes, PutMode::Overwrite).await?;
                }
                written => written?,
            }
            // Readers ignore the file if it remains.
            let _ = objects.delete(&key).await;
            Ok(())
        })
        .await
    }

    /// Checks that the storage responds and has room for an upload.
    pub(crate) async fn probe(&self, cluster: ClusterId) -> Result<(), Error> {
        self.run("write to", &cluster.to_string(), TIMEOUT, async {
            let (objects, key) = self.open(&layout::manifest(cluster), Access::Upload(0)).await?;
            exists(&*objects, &key).await.map(drop)
        })
        .await
    }

    pub(crate) async fn exists(&self, name: &FileName) -> Result<bool, Error> {
        let path = name.to_string();
        self.run("read", &path, TIMEOUT, async {
            let (objects, key) = self.open(&path, Access::Data).await?;
            exists(&*objects, &key).await
        })
        .await
    }

    /// Reads a whole data file.
    pub(crate) async fn get(&self, name: &FileName) -> Result<Bytes, Error> {
        let path = name.to_string();
        self.run("read", &path, READ_TIMEOUT, self.read(&path, Access::Data, None, FILE_BYTES_MAX)).await
    }

    /// Reads a part of a data file.
    pub(crate) async fn get_range(&self, name: &FileName, range: Range<u64>) -> Result<Bytes, Error> {
        let path = name.to_string();
        self.run("read", &path, TIMEOUT, self.read(&path, Access::Data, Some(range), FILE_BYTES_MAX)).await
    }

    /// Deletes a data file. A missing file is not an error.
    pub(crate) async fn delete(&self, name: &FileName) -> Result<(), Error> {
        self.remove(&name.to_string()).await
    }

    async fn remove(&self, path: &str) -> Result<(), Error> {
        self.run("delete", path, TIMEOUT, async {
            let (objects, key) = self.open(path, Access::Data).await?;
            found(objects.delete(&key).await.map_err(Error::from)).map(drop)
        })
        .await
    }

    /// Returns the start of each day that has a directory, in Unix milliseconds and in ascending order.
    pub(crate) async fn days(&self, cluster: ClusterId, stream: Stream) -> Result<Vec<u64>, Error> {
        let names = self.directories(&layout::directory(cluster, stream)).await?;
        Ok(names.iter().filter_map(|name| layout::parse_day(name)).collect())
    }

    /// Returns the IDs of the clusters that have a directory.
    pub(crate) async fn clusters(&self) -> Result<Vec<ClusterId>, Error> {
        let parse = |name: &String| name.parse().ok().filter(|id: &ClusterId| id.to_string() == *name);
        Ok(self.directories("").await?.iter().filter_map(parse).collect())
    }

    /// Returns the files from `since_ms` until before `until_ms` or the end of that day, sorted by name. Foreign files are omitted.
    pub(crate) async fn list(
        &self,
        cluster: ClusterId,
        stream: Stream,
        since_ms: u64,
        until_ms: u64,
    ) -> Result<Vec<Stored>, Error> {
        let day = format!("{}/{}", layout::directory(cluster, stream), layout::day(since_ms));
        let period = since_ms..until_ms.min((since_ms - since_ms % DAY_MS).saturating_add(DAY_MS));
        let listing = async {
            let s3 = match &*self.0 {
                Backend::Directory(directory) => return directory.files(day.clone(), period).await,
                Backend::Bucket(s3) => s3,
            };
            let after = s3.key(&layout::position(cluster, stream, since_ms))?;
            let mut objects = s3.connect().await?.list_with_offset(Some(&s3.key(&day)?), &after);
            let mut files = Vec::new();
            while let Some(object) = objects.try_next().await? {
                let name = s3.path(&object.location).and_then(FileName::parse);
                if let Some(name) = name.filter(|name| period.contains(&name.at_ms)) {
                    push_bounded(&mut files, Stored { name, bytes: object.size })?;
                }
            }
            Ok(files)
        };
        let mut files = self.run("list", &day, READ_TIMEOUT, listing).await?;
        files.sort_by_cached_key(|file| file.name.to_string());
        Ok(files)
    }

    /// Reads a cluster's `cluster.json`, or returns `None` if it does not exist.
    pub(crate) async fn manifest(&self, cluster: ClusterId) -> Result<Option<Bytes>, Error> {
        let path = layout::manifest(cluster);
        found(
            self.run("read", &path, TIMEOUT, self.read(&path, Access::Manifest, None, MANIFEST_BYTES_MAX))
                .await,
        )
    }

    /// Creates the directory of a new archive, which must exist before its manifest is written. With a
    /// `sibling`, fails unless the volume contains that cluster's manifest.
    pub(crate) async fn create_directory(
        &self,
        cluster: ClusterId,
        sibling: Option<ClusterId>,
    ) -> Result<(), Error> {
        let Backend::Directory(directory) = &*self.0 else { return Ok(()) };
        self.run("write", &layout::manifest(cluster), TIMEOUT, directory.create(cluster, sibling)).await
    }

    /// Creates or replaces a cluster's `cluster.json`.
    pub(crate) async fn put_manifest(&self, cluster: ClusterId, bytes: Bytes) -> Result<(), Error> {
        let path = layout::manifest(cluster);
        self.run("write", &path, TIMEOUT, self.write(&path, bytes, PutMode::Overwrite)).await
    }

    /// Removes a directory's empty days and the remains of interrupted uploads, if they are from before `before_ms`.
    pub(crate) async fn sweep(&self, cluster: ClusterId, before_ms: u64) -> Result<(), Error> {
        let Backend::Directory(directory) = &*self.0 else { return Ok(()) };
        self.run("clean up", &cluster.to_string(), READ_TIMEOUT, directory.sweep(cluster, before_ms)).await
    }

    /// Returns the disk space that `clusters` occupy in a directory, in bytes, or `None` for a bucket.
    pub(crate) async fn disk_bytes(&self, clusters: Vec<ClusterId>) -> Result<Option<u64>, Error> {
        let Backend::Directory(directory) = &*self.0 else { return Ok(None) };
        self.run("measure", "the archive", READ_TIMEOUT, directory.disk_bytes(clusters)).await.map(Some)
    }

    /// Returns the sorted names of the directories in `parent`.
    async fn directories(&self, parent: &str) -> Result<Vec<String>, Error> {
        let listing = async {
            let s3 = match &*self.0 {
                Backend::Directory(directory) => return directory.directories(parent.to_owned()).await,
                Backend::Bucket(s3) => s3,
            };
            let listed = s3.connect().await?.list_with_delimiter(Some(&s3.key(parent)?)).await?;
            Ok(listed.common_prefixes.iter().filter_map(Path::filename).map(str::to_owned).collect())
        };
        let shown = if parent.is_empty() { "the archive" } else { parent };
        let mut names = self.run("list", shown, READ_TIMEOUT, listing).await?;
        names.sort();
        Ok(names)
    }

    /// Uploads an object. Object Lock requires a checksum that some other servers reject, so a bucket is tried both ways.
    async fn write(&self, path: &str, bytes: Bytes, mode: PutMode) -> Result<(), Error> {
        let s3 = match &*self.0 {
            Backend::Directory(directory) => return directory.write(path.to_owned(), bytes, mode).await,
            Backend::Bucket(s3) => s3,
        };
        let objects = s3.connect().await?;
        let key = s3.key(path)?;
        let Err(error) = objects.put_opts(&key, bytes.clone().into(), mode.clone().into()).await else {
            return Ok(());
        };
        let error = Error::from(error);
        if error.kind == Kind::Denied || (error.kind == Kind::Unsupported && mode == PutMode::Overwrite) {
            let retried = s3.put_toggling_checksums(&key, bytes, mode).await;
            return retried.map_err(|second| if second.kind == Kind::Denied { error } else { second });
        }
        Err(error)
    }

    async fn read(
        &self,
        path: &str,
        access: Access,
        range: Option<Range<u64>>,
        bytes_max: u64,
    ) -> Result<Bytes, Error> {
        let (objects, key) = self.open(path, access).await?;
        let options = GetOptions { range: range.clone().map(Into::into), ..GetOptions::default() };
        let object = objects.get_opts(&key, options).await?;
        if object.meta.size > bytes_max {
            return Err(Error::new(
                Kind::Corrupt,
                format!("the file is larger than {} MiB", bytes_max >> 20),
            ));
        }
        if range.is_some_and(|range| range != object.range) {
            return Err(Error::new(Kind::Corrupt, "the file is truncated"));
        }
        Ok(object.bytes().await?)
    }

    async fn open(&self, path: &str, access: Access) -> Result<(Arc<dyn ObjectStore>, Path), Error> {
        match &*self.0 {
            Backend::Directory(directory) => Ok((directory.open(access).await?, key(path)?)),
            Backend::Bucket(s3) => Ok((s3.connect().await?, s3.key(path)?)),
        }
    }

    /// Applies a deadline to `operation`, and names it in its errors.
    async fn run<T>(
        &self,
        verb: &str,
        path: &str,
        within: Duration,
        operation: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let result = timeout(within, operation)
            .await
            .unwrap_or_else(|_| Err(Error::other(format!("no response within {} s", within.as_secs()))));
        result.map_err(|error| {
            if let (Backend::Bucket(s3), Kind::Denied) = (&*self.0, error.kind) {
                s3.disconnect();
            }
            error.during(verb, path)
        })
    }
}

fn key(path: &str) -> Result<Path, Error> {
    Path::parse(path).map_err(Error::other)
}

async fn exists(objects: &dyn ObjectStore, key: &Path) -> Result<bool, Error> {
    Ok(found(objects.head(key).await.map_err(Error::from))?.is_some())
}

fn found<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error.is_not_found() => Ok(None),
        result => result.map(Some),
    }
}

fn push_bounded(files: &mut Vec<Stored>, file: Stored) -> Result<(), Error> {
    if files.len() == DAY_FILES_MAX {
        return Err(Error::other(format!("it has more than {DAY_FILES_MAX} files")));
    }
    files.push(file);
    Ok(())
}
