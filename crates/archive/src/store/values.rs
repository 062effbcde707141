//! The operations on the files of large values.
//!
//! **Invariant:** no error contains the name of such a file, which would permit reading the value.

use std::fs;
use std::time::{Duration, UNIX_EPOCH};

use atomic_file::if_exists;
use bytes::Bytes;
use futures::TryStreamExt as _;
use object_store::ObjectStoreExt as _;
use proto::ClusterId;
use proto::value::PART_BYTES;

use super::directory::{Directory, remove_staged, value_room, visit};
use super::s3::S3;
use super::{Access, Backend, Error, READ_TIMEOUT, Store, TIMEOUT, found};
use crate::layout::{Shard, ValueFile, values_directory};

/// The deadline of a listing of all values of one cluster.
const LIST_TIMEOUT: Duration = Duration::from_secs(600);
/// The maximum number of files in a listing, which bounds its memory.
const FILES_MAX: usize = 4_000_000;

/// A file of a value in the storage.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Listed {
    pub(crate) name: ValueFile,
    pub(crate) bytes: u64,
    /// The time at which the file was written, in Unix milliseconds.
    pub(crate) written_ms: u64,
}

impl Store {
    /// Creates a part durably, unless it exists. In a directory, it fails if too little space would remain.
    pub(crate) async fn put_part(&self, name: ValueFile, bytes: Bytes) -> Result<(), Error> {
        let access = Access::Value(bytes.len() as u64);
        conceal(name.id.cluster, self.create(&name.path(), bytes, access).await.map(drop))
    }

    /// Creates a marker or a probe, unless it exists. These files are small, and are needed on a full disk
    /// too.
    pub(crate) async fn put_marker(&self, name: ValueFile, bytes: Bytes) -> Result<(), Error> {
        conceal(name.id.cluster, self.create(&name.path(), bytes, Access::Data).await.map(drop))
    }

    /// Reads a part. Returns `None` if it is missing or is larger than any part.
    pub(crate) async fn get_part(&self, name: ValueFile) -> Result<Option<Bytes>, Error> {
        let path = name.path();
        let read = || async {
            match self.read(&path, Access::Data, None, PART_BYTES).await {
                Err(error) if error.is_corrupt() => Ok(None),
                read => found(read),
            }
        };
        conceal(name.id.cluster, self.run("read", &path, READ_TIMEOUT, self.find(name, read)).await)
    }

    /// Returns the size of a part in bytes, or `None` if it is missing.
    pub(crate) async fn part_bytes(&self, name: ValueFile) -> Result<Option<u64>, Error> {
        let path = name.path();
        let read = || async {
            let (objects, key) = self.open(&path, Access::Data).await?;
            found(objects.head(&key).await.map(|object| object.size).map_err(Error::from))
        };
        conceal(name.id.cluster, self.run("read", &path, TIMEOUT, self.find(name, read)).await)
    }

    /// Deletes a file of a value. A missing file is not an error.
    pub(crate) async fn delete_value_file(&self, name: ValueFile) -> Result<(), Error> {
        conceal(name.id.cluster, self.remove(&name.path()).await)
    }

    /// Returns the files of all values of a cluster. Foreign files are omitted.
    pub(crate) async fn list_values(&self, cluster: ClusterId) -> Result<Vec<Listed>, Error> {
        let parent = values_directory(cluster);
        let listing = async {
            let directory = match &*self.0 {
                Backend::Directory(directory) => directory,
                Backend::Bucket(s3) => return list_bucket(s3, &parent).await,
            };
            let mut files = Vec::new();
            for shard in shards(directory, cluster).await? {
                files.extend(list_directory(directory, shard).await?);
                check_length(&files)?;
            }
            // The volume may have been unmounted during the last step.
            directory.open(Access::Data).await.map(|_| files)
        };
        conceal(cluster, self.run("list", &parent, LIST_TIMEOUT, listing).await)
    }

    /// Returns the files of the values in one shard.
    pub(crate) async fn list_shard(&self, shard: Shard) -> Result<Vec<Listed>, Error> {
        let path = shard.path();
        let listing = async {
            match &*self.0 {
                Backend::Directory(directory) => list_directory(directory, shard).await,
                Backend::Bucket(s3) => list_bucket(s3, &path).await,
            }
        };
        conceal(shard.cluster, self.run("list", &path, READ_TIMEOUT, listing).await)
    }

    /// Removes a directory's empty shards and the remains of interrupted writes from before `before_ms`.
    pub(crate) async fn tidy_values(&self, cluster: ClusterId, before_ms: u64) -> Result<(), Error> {
        let Backend::Directory(directory) = &*self.0 else { return Ok(()) };
        let tidy = async {
            for shard in shards(directory, cluster).await? {
                directory.run(Access::Data, move |root| tidy_shard(root, shard, before_ms)).await?;
            }
            Ok(())
        };
        conceal(cluster, self.run("clean up", &values_directory(cluster), LIST_TIMEOUT, tidy).await)
    }

    /// Returns the size of the values that a directory's disk can still take, in bytes, if it has a limit.
    pub(crate) async fn value_room(&self) -> Result<Option<u64>, Error> {
        let Backend::Directory(directory) = &*self.0 else { return Ok(None) };
        let room = directory.run(Access::Data, |root| Ok(value_room(root)?));
        self.run("measure", "the free space", TIMEOUT, room).await
    }

    /// Looks for a file with `read`. An NFS client caches the absence of a name until its directory is
    /// opened, so a miss in a directory is repeated after that.
    async fn find<T, F>(&self, name: ValueFile, read: impl Fn() -> F) -> Result<Option<T>, Error>
    where
        F: Future<Output = Result<Option<T>, Error>>,
    {
        let first = read().await?;
        let (Backend::Directory(directory), None) = (&*self.0, &first) else { return Ok(first) };
        let cluster = name.id.cluster;
        let parents = [cluster.to_string(), values_directory(cluster), Shard::of(name.id).path()];
        let open = move |root: &std::path::Path| {
            for parent in parents {
                if_exists(fs::File::open(root.join(parent)))?;
            }
            Ok(())
        };
        directory.run(Access::Data, open).await?;
        read().await
    }
}

async fn shards(directory: &Directory, cluster: ClusterId) -> Result<Vec<Shard>, Error> {
    let names = directory.directories(values_directory(cluster)).await?;
    Ok(names.iter().filter_map(|name| Shard::parse(cluster, name)).collect())
}

async fn list_directory(directory: &Directory, shard: Shard) -> Result<Vec<Listed>, Error> {
    let list = move |root: &std::path::Path| {
        let parent = shard.path();
        let mut files = Vec::new();
        visit(&root.join(&parent), |file, entry| {
            if let Some(name) = ValueFile::parse(&format!("{parent}/{file}"))
                && let Some(metadata) = if_exists(entry.metadata())?.filter(fs::Metadata::is_file)
            {
                files.push(Listed { name, bytes: metadata.len(), written_ms: modified_ms(&metadata)? });
            }
            check_length(&files)
        })?;
        Ok(files)
    };
    directory.run(Access::Data, list).await
}

async fn list_bucket(s3: &S3, parent: &str) -> Result<Vec<Listed>, Error> {
    let mut objects = s3.connect().await?.list(Some(&s3.key(parent)?));
    let mut files = Vec::new();
    while let Some(object) = objects.try_next().await? {
        if let Some(name) = s3.path(&object.location).and_then(ValueFile::parse) {
            let written_ms = u64::try_from(object.last_modified.timestamp_millis()).unwrap_or(0);
            files.push(Listed { name, bytes: object.size, written_ms });
            check_length(&files)?;
        }
    }
    Ok(files)
}

fn tidy_shard(root: &std::path::Path, shard: Shard, before_ms: u64) -> Result<(), Error> {
    let path = root.join(shard.path());
    let Some(metadata) = if_exists(fs::metadata(&path))? else { return Ok(()) };
    remove_staged(root, &shard.path(), before_ms, &|path| ValueFile::parse(path).is_some())?;
    if modified_ms(&metadata)? < before_ms {
        // This fails unless the directory is empty.
        let _ = fs::remove_dir(path);
    }
    Ok(())
}

fn modified_ms(metadata: &fs::Metadata) -> Result<u64, Error> {
    Ok(proto::millis(metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default()))
}

fn check_length(files: &[Listed]) -> Result<(), Error> {
    if files.len() > FILES_MAX {
        return Err(Error::other(format!("it has more than {FILES_MAX} files")));
    }
    Ok(())
}

/// Shortens each path in an error's message to the directory of the cluster's values.
fn conceal<T>(cluster: ClusterId, result: Result<T, Error>) -> Result<T, Error> {
    result.map_err(|error| {
        let parent = values_directory(cluster);
        let message = error.to_string();
        let mut pieces = message.split(parent.as_str());
        let mut shown = pieces.next().unwrap_or_default().to_owned();
        for piece in pieces {
            shown += &parent;
            shown += piece.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "/-.#".contains(c));
        }
        Error::new(error.kind, shown)
    })
}
