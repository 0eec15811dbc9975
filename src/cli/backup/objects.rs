//! A backup that lies in an object store, S3 or one that speaks like it: what is in a folder otherwise, the manifest sent last again.
//!
//! Nothing can be added to an object. So a backup is made in a folder of this machine first, where it goes on when it was interrupted
//! and is read through before it is sent. One that is to be restored is fetched into a file that has no name, and so leaves nothing.

use std::env;
use std::fs::{self, DirBuilder, File};
use std::io::{Read, Seek, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::path::Path as Name;
use object_store::{ClientConfigKey, Error, MultipartUpload, ObjectStoreExt, RetryConfig, WriteMultipart};
use tokio::runtime::{Builder, Runtime};
use twox_hash::XxHash3_64;

use super::Failure;
use super::folder::{self, DATA, Data, FolderError, MANIFEST, Manifest};
use crate::types::MeshId;

const SCHEME: &str = "s3://";
/// Bytes that are sent or fetched at a time. A store takes 10,000 parts of one object, so those of a large one are larger.
const PART: u64 = 8 << 20;
const PARTS: u64 = 9_000;
/// Parts on their way at a time.
const AT_ONCE: usize = 4;
/// How long a request may take: for a part on a slow line, and for a store that puts thousands of them together.
const PATIENCE: &str = "5m";
/// How often a request is made again, and until when.
const TRIES: (usize, Duration) = (5, Duration::from_secs(300));

/// Where a backup lies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// In a folder.
    Folder(PathBuf),
    /// In an object store.
    Objects(Place),
}

/// Where in a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    bucket: String,
    name: String,
}

impl Target {
    /// As somebody writes it: a path, or `s3://BUCKET/NAME`.
    ///
    /// # Errors
    /// When it looks like the address of something else.
    pub fn of(path: PathBuf) -> Result<Self, String> {
        let Some(text) = path.to_str().filter(|text| text.contains("://")) else { return Ok(Self::Folder(path)) };
        let place = text.strip_prefix(SCHEME).and_then(|place| place.split_once('/'));
        match place.map(|(bucket, name)| (bucket, name.trim_matches('/'))) {
            Some((bucket, name)) if !bucket.is_empty() && !name.is_empty() => {
                Ok(Self::Objects(Place { bucket: bucket.into(), name: name.into() }))
            }
            _ => Err("expected a directory or s3://BUCKET/NAME".into()),
        }
    }
}

impl Place {
    /// A folder for a backup of this mesh that is on its way there. It is this user's alone: whoever else could write there might lay a link
    /// to one of his files.
    ///
    /// # Errors
    /// When there is another one of that name, or none can be made.
    pub fn folder(&self, mesh: MeshId) -> Result<PathBuf, FolderError> {
        let name = XxHash3_64::oneshot(format!("{self} {mesh:?}").as_bytes());
        let path = on_the_way().join(format!("keyval-backup-{name:016x}"));
        let made = DirBuilder::new().mode(0o700).create(&path).or_else(|error| {
            let found = fs::symlink_metadata(&path)?;
            let is_ours =
                found.is_dir() && found.uid() == rustix::process::geteuid().as_raw() && found.mode() & 0o077 == 0;
            if is_ours { Ok(()) } else { Err(error) }
        });
        made.map(|()| path.clone()).map_err(|error| FolderError::Io { path, error })
    }
}

/// Where there is room for much, for a while: `/tmp` may be memory.
fn on_the_way() -> PathBuf {
    env::var_os("TMPDIR").map_or_else(|| "/var/tmp".into(), PathBuf::from)
}

impl std::fmt::Display for Place {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{SCHEME}{}/{}", self.bucket, self.name)
    }
}

/// The store of a place.
pub struct Objects {
    store: AmazonS3,
    place: Place,
    runtime: Runtime,
}

impl Objects {
    /// Nothing is asked of it yet. How it is reached, and by whose word, stands in the environment, by the names that all clients of S3 know.
    ///
    /// # Errors
    /// When the environment contradicts itself.
    pub fn new(place: &Place) -> Result<Self, Failure> {
        // The library below encrypts with what the process has chosen; it may have done so before.
        #[expect(deprecated, reason = "the other one takes minutes to build: docs/decisions/0002-dependencies.md")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let retry = RetryConfig { max_retries: TRIES.0, retry_timeout: TRIES.1, ..RetryConfig::default() };
        let mut builder = AmazonS3Builder::from_env().with_bucket_name(&place.bucket).with_retry(retry);
        // Who names such an endpoint has chosen it.
        let endpoints = [AmazonS3ConfigKey::Endpoint, AmazonS3ConfigKey::S3Endpoint];
        if endpoints.iter().filter_map(|key| builder.get_config_value(key)).any(|it| it.starts_with("http:")) {
            builder = builder.with_allow_http(true);
        }
        if env::var_os("AWS_TIMEOUT").is_none() {
            builder = builder.with_config(AmazonS3ConfigKey::Client(ClientConfigKey::Timeout), PATIENCE);
        }
        let store = builder.build().map_err(|error| failure(place, &error))?;
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| Failure::Input(format!("cannot start the network runtime: {error}")))?;
        Ok(Self { store, place: place.clone(), runtime })
    }

    fn name(&self, file: &str) -> Name {
        Name::from(format!("{}/{file}", self.place.name))
    }

    /// None: there is no such object.
    fn ask<T>(&self, question: impl Future<Output = Result<T, Error>>) -> Result<Option<T>, Failure> {
        match self.runtime.block_on(question) {
            Ok(answer) => Ok(Some(answer)),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(failure(&self.place, &error)),
        }
    }

    /// Sees that a backup can be sent there, before much is done for it.
    ///
    /// # Errors
    /// When there is one already, or the store takes nothing.
    pub fn expect(&self) -> Result<(), Failure> {
        if self.ask(self.store.head(&self.name(MANIFEST)))?.is_some() {
            return Err(FolderError::Exists(self.place.to_string().into()).into());
        }
        let name = self.name(DATA);
        let tried = self.ask(async { self.store.put_multipart(&name).await?.abort().await })?;
        tried.ok_or_else(|| Failure::Input(format!("{}: no such bucket", self.place)))
    }

    /// Sends the whole backup of a folder, and says how much is on its way.
    ///
    /// # Errors
    /// When not all of it has come there. Then the store has no backup.
    pub fn send(&self, folder: &Path, manifest: &Manifest, told: impl Fn(u64, u64)) -> Result<(), Failure> {
        let path = folder.join(DATA);
        let unread = |error| Failure::from(FolderError::Io { path: path.clone(), error });
        let file = File::open(&path).map_err(unread)?;
        let length = file.metadata().map_err(unread)?.len();
        let part = PART.max(length / PARTS);
        let lost = |error| {
            let said = failure(&self.place, &error);
            Failure::Input(format!(
                "{said}. The backup is kept in {}: run the command again to upload it",
                folder.display()
            ))
        };
        self.runtime.block_on(async {
            let upload = self.store.put_multipart(&self.name(&manifest.name_of_data())).await.map_err(lost)?;
            let mut upload = WriteMultipart::new_with_chunk_size(upload, part as usize);
            for at in (0..length).step_by(part as usize) {
                let mut bytes = Vec::new();
                let read = (&file).take(part).read_to_end(&mut bytes).map_err(unread);
                let ready = read.and(upload.wait_for_capacity(AT_ONCE).await.map_err(lost));
                if let Err(failure) = ready {
                    // What has come there would be paid for until somebody looked for it.
                    let _ = upload.abort().await;
                    return Err(failure);
                }
                upload.put(bytes.into());
                told(at, length);
            }
            upload.finish().await.map_err(lost)?;
            self.store.put(&self.name(MANIFEST), manifest.written().into()).await.map_err(lost)?;
            Ok(())
        })
    }

    /// Fetches a whole backup, and says how much is there.
    ///
    /// # Errors
    /// When there is none, or it is not what was sent.
    pub fn fetch(&self, told: impl Fn(u64, u64)) -> Result<(Data, Manifest), Failure> {
        let name = self.name(MANIFEST);
        let text = self.ask(async { self.store.get(&name).await?.bytes().await })?;
        let text = text.ok_or_else(|| Failure::Input(format!("{}: no complete backup found", self.place)))?;
        let manifest = Manifest::read(&text, &Path::new(&self.place.to_string()).join(MANIFEST))?;
        let (file, length) = (nameless()?, manifest.length());
        let unwritten = |error| FolderError::Io { path: on_the_way(), error };
        let name = self.name(&manifest.name_of_data());
        for at in (0..length).step_by(PART as usize) {
            let part = self.ask(self.store.get_range(&name, at..length.min(at + PART)))?;
            let part = part.ok_or_else(|| Failure::Input(format!("{}: {name} is missing", self.place)))?;
            (&file).write_all(&part).map_err(unwritten)?;
            told(at, length);
        }
        (&file).rewind().map_err(unwritten)?;
        Ok((Data::read_whole(file, Path::new(&self.place.to_string()).join(DATA), &manifest)?, manifest))
    }
}

/// A file that is gone when it is closed.
fn nameless() -> Result<File, FolderError> {
    let path = on_the_way().join(format!("keyval-restore-{}", std::process::id()));
    let made = folder::private().create_new(true).open(&path);
    made.and_then(|file| fs::remove_file(&path).map(|()| file)).map_err(|error| FolderError::Io { path, error })
}

fn failure(place: &Place, error: &Error) -> Failure {
    let keys = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
    let missing: Vec<_> = keys.into_iter().filter(|key| env::var_os(key).is_none()).collect();
    let hint = if missing.is_empty() { String::new() } else { format!(" ({} not set)", missing.join(" and ")) };
    Failure::Input(format!("{place}: {error}{hint}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_a_folder_or_one_in_a_bucket() {
        let place = |text: &str| Target::of(PathBuf::from(text));
        let objects =
            |bucket: &str, name: &str| Ok(Target::Objects(Place { bucket: bucket.into(), name: name.into() }));
        assert_eq!(place("/backups/monday"), Ok(Target::Folder("/backups/monday".into())));
        assert_eq!(place("s3://backups/monday"), objects("backups", "monday"));
        assert_eq!(place("s3://backups/mesh/monday/"), objects("backups", "mesh/monday"));
        for odd in ["s3://backups", "s3://backups/", "s3:///monday", "ftp://backups/monday"] {
            assert!(place(odd).is_err(), "{odd}");
        }
    }

    #[test]
    fn what_is_on_its_way_lies_where_nobody_else_may_write() {
        let place = Place { bucket: "backups".into(), name: format!("test-{}", std::process::id()) };
        let folder = place.folder(MeshId(1)).expect("a folder");
        assert_eq!(place.folder(MeshId(1)).expect("the same"), folder);
        fs::remove_dir(&folder).expect("it is empty");
        std::os::unix::fs::symlink("/", &folder).expect("room");
        assert!(place.folder(MeshId(1)).is_err(), "somebody else's");
        fs::remove_file(&folder).expect("it is ours");
    }
}
