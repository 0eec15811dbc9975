//! Backups in S3 or a compatible object store. They have the same files as in a directory, and the manifest is uploaded last.
//!
//! Objects cannot be appended to. So a backup is first made in a local directory, where it can be resumed and is verified before the
//! upload. A restore downloads into an unnamed temporary file, which leaves nothing behind.

mod listing;
mod publishing;
mod uploads;

use std::env;
use std::fs::{self, DirBuilder, File};
use std::io::{Read, Seek, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{FuturesOrdered, TryStreamExt};
use keyval_os::output::complain;
use keyval_types::MeshId;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::client::{HttpError, HttpErrorKind};
use object_store::multipart::MultipartStore;
use object_store::path::Path as Name;
use object_store::{ClientConfigKey, Error, MultipartId, ObjectStore, ObjectStoreExt, PutMode, RetryConfig};
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;
use twox_hash::XxHash3_64;

pub use self::listing::Listing;
use self::uploads::{Clients, Uploads};
use super::Failure;
use super::aws::{Config, Variables};
use super::cancellation::Cancellation;
use super::folder::{self, DATA, Data, FolderError, MANIFEST, Manifest};

const SCHEME: &str = "s3://";
/// The bytes in one part of an upload or download. S3 allows 10,000 parts per object, so a large upload uses larger parts.
const PART_BYTES: u64 = 8 << 20;
const MAX_PARTS: u64 = 9_000;
/// The number of parts that are uploaded concurrently.
const CONCURRENT_PARTS: usize = 4;
/// The request timeout. It must cover one part on a slow link, and the store's assembly of thousands of parts.
const REQUEST_TIMEOUT: &str = "5m";
/// Retries when fetching credentials and on first contact, where a failure usually means a wrong configuration.
const QUICK_RETRIES: usize = 3;
/// How often a request in progress checks for a cancellation.
const CANCELLATION_POLL: Duration = Duration::from_millis(100);

/// The location of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// A local directory.
    Folder(PathBuf),
    /// An S3-compatible object store.
    Objects(Place),
}

/// The bucket and name of a backup in an object store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    bucket: String,
    name: String,
}

impl Target {
    /// Parses a path, `s3://BUCKET` or `s3://BUCKET/NAME`.
    ///
    /// # Errors
    /// When the text is a URL of another kind, or a mistyped one.
    pub fn of(path: PathBuf) -> Result<Self, String> {
        let is_url =
            |text: &&str| text.contains("://") || text.get(..3).is_some_and(|it| it.eq_ignore_ascii_case("s3:"));
        let Some(text) = path.to_str().filter(is_url) else { return Ok(Self::Folder(path)) };
        let place = text.split_at_checked(SCHEME.len()).filter(|(scheme, _)| scheme.eq_ignore_ascii_case(SCHEME));
        match place.map(|(_, place)| place.split_once('/').unwrap_or((place, ""))) {
            Some((bucket, name)) if !bucket.is_empty() => {
                Ok(Self::Objects(Place { bucket: bucket.into(), name: name.trim_matches('/').into() }))
            }
            _ => Err("expected a directory or s3://BUCKET/NAME".into()),
        }
    }

    /// The backup of this name under this directory or prefix.
    pub(super) fn child(&self, name: &str) -> Self {
        match self {
            Self::Folder(folder) => Self::Folder(folder.join(name)),
            Self::Objects(place) => Self::Objects(place.child(name)),
        }
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Folder(folder) => write!(f, "{}", folder.display()),
            Self::Objects(place) => write!(f, "{place}"),
        }
    }
}

impl Place {
    /// An empty name stands for this place itself.
    fn child(&self, name: &str) -> Self {
        Self { bucket: self.bucket.clone(), name: format!("{}/{name}", self.name).trim_matches('/').to_owned() }
    }

    /// The prefixes that a backup here may have. New backups use the first: the name as typed, if S3 can address it.
    /// Version 0.1.0 percent-encoded characters like `~`, and its backups must still be found.
    fn prefixes(&self) -> Vec<Name> {
        let encoded = Name::from(self.name.as_str());
        let literal = Name::parse(&self.name).ok().filter(|literal| *literal != encoded);
        literal.into_iter().chain([encoded]).collect()
    }

    fn object(&self, file: &str) -> Name {
        self.prefixes().swap_remove(0).join(file)
    }

    /// The local staging directory for a backup of this mesh. It is private, because another user with write access could plant a
    /// symlink to one of this user's files.
    ///
    /// # Errors
    /// When the directory exists but is not private, or cannot be created.
    pub fn folder(&self, mesh: MeshId) -> Result<PathBuf, FolderError> {
        let name = XxHash3_64::oneshot(format!("{self} {mesh:?}").as_bytes());
        let path = temporary_folder().join(format!("keyval-backup-{name:016x}"));
        let made = DirBuilder::new().mode(0o700).create(&path).or_else(|error| {
            let found = fs::symlink_metadata(&path)?;
            let is_ours =
                found.is_dir() && found.uid() == rustix::process::geteuid().as_raw() && found.mode() & 0o077 == 0;
            if is_ours { Ok(()) } else { Err(error) }
        });
        made.map(|()| path.clone()).map_err(|error| FolderError::Io { path, error })
    }
}

/// The folder for large temporary files. The default is not `/tmp`, which may be in memory.
pub fn temporary_folder() -> PathBuf {
    env::var_os("TMPDIR").map_or_else(|| "/var/tmp".into(), PathBuf::from)
}

impl std::fmt::Display for Place {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let slash = if self.name.is_empty() { "" } else { "/" };
        write!(f, "{SCHEME}{}{slash}{}", self.bucket, self.name)
    }
}

/// A client for the object store that holds a backup.
pub struct Objects {
    /// For all requests but uploads.
    store: AmazonS3,
    /// A store may take checksums on one kind of upload, and refuse them on the other.
    single: Uploads,
    multipart: Uploads,
    place: Place,
    runtime: Runtime,
    cancellation: Cancellation,
}

impl Objects {
    /// Obtains credentials and checks that the store can be reached.
    ///
    /// # Errors
    /// When the AWS configuration is unusable, there are no credentials, or no connection can be made.
    pub fn new(place: &Place) -> Result<Self, Failure> {
        Self::open(place, &Cancellation::default(), |notice| complain(notice))
    }

    /// Like [`Self::new`], but prints nothing, and every request ends at a cancellation.
    pub fn for_job(place: &Place, cancellation: &Cancellation) -> Result<Self, Failure> {
        Self::open(place, cancellation, |_| ())
    }

    fn open(place: &Place, cancellation: &Cancellation, notify: fn(&str)) -> Result<Self, Failure> {
        install_tls_provider();
        let variables = Variables::of_process();
        let Config { builder, retry, is_signed, adds_checksums } =
            Config::load(&variables).map_err(|why| Failure::Input(format!("{place}: {why}")))?;
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| Failure::Input(format!("cannot start the network runtime: {error}")))?;
        let mut builder = builder.with_bucket_name(&place.bucket);
        let quick = RetryConfig { max_retries: retry.max_retries.min(QUICK_RETRIES), ..retry.clone() };
        let probe = builder.clone().with_retry(quick.clone()).build().map_err(|error| failure(place, &error))?;
        runtime.block_on(unless_cancelled(cancellation, first_contact(&probe, place, is_signed, notify)))??;
        if variables.get("AWS_TIMEOUT").is_none() {
            builder = builder.with_config(AmazonS3ConfigKey::Client(ClientConfigKey::Timeout), REQUEST_TIMEOUT);
        }
        let builder = builder.with_credentials(probe.credentials().clone());
        let clients = |builder: AmazonS3Builder| {
            let build = |retry: &RetryConfig| {
                builder.clone().with_retry(retry.clone()).build().map_err(|error| failure(place, &error))
            };
            Ok::<_, Failure>(Clients { patient: build(&retry)?, impatient: build(&quick)? })
        };
        let checked = adds_checksums.then(|| clients(builder.clone().with_checksum_algorithm(Checksum::SHA256)));
        let checked = checked.transpose()?;
        let plain = clients(builder)?;
        Ok(Self {
            store: plain.patient.clone(),
            single: Uploads::new(checked.clone(), plain.clone()),
            multipart: Uploads::new(checked, plain),
            place: place.clone(),
            runtime,
            cancellation: cancellation.clone(),
        })
    }

    fn run<T>(&self, work: impl Future<Output = T>) -> Result<T, Failure> {
        self.runtime.block_on(unless_cancelled(&self.cancellation, work))
    }

    /// Runs a request to completion. Returns `None` if the object does not exist.
    fn request<T>(&self, question: impl Future<Output = Result<T, Error>>) -> Result<Option<T>, Failure> {
        match self.run(question)? {
            Ok(answer) => Ok(Some(answer)),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(failure(&self.place, &error)),
        }
    }

    /// Checks that a backup can be uploaded, before the mesh is copied. Returns how the manifest must be written.
    ///
    /// # Errors
    /// When there is a backup already, or the store refuses uploads.
    pub fn check_writable(&self) -> Result<PutMode, Failure> {
        let mut mode = PutMode::Overwrite;
        for prefix in self.place.prefixes() {
            match self.runtime.block_on(self.store.head(&prefix.join(MANIFEST))) {
                Ok(_) => return Err(self.exists()),
                Err(Error::NotFound { .. }) => {}
                // Without s3:ListBucket, a missing object gives 403, but so does an existing one without s3:GetObject. A backup
                // may therefore exist, so write the manifest only if there is none.
                Err(Error::PermissionDenied { .. }) => mode = PutMode::Create,
                Err(error) => return Err(failure(&self.place, &error)),
            }
        }
        self.check_uploads().map(|()| mode)
    }

    /// Starts an upload, sends a part and aborts it.
    ///
    /// # Errors
    /// When the store refuses one of these.
    pub fn check_uploads(&self) -> Result<(), Failure> {
        let name = self.place.object(DATA);
        let tried = self.request(self.multipart.send(async |store: &AmazonS3| {
            let id = store.create_multipart(&name).await?;
            let part = store.put_part(&name, &id, 0, "test".into()).await;
            part.and(store.abort_multipart(&name, &id).await)
        }))?;
        tried.ok_or_else(|| Failure::Input(format!("{}: no such bucket", self.place)))
    }

    fn exists(&self) -> Failure {
        FolderError::Exists(self.place.to_string().into()).into()
    }

    /// The prefix under which the backup is stored, and its manifest.
    fn find_manifest(&self) -> Result<(Name, Bytes), Failure> {
        let mut why = "no complete backup found; if this is a prefix with several, choose one with --before TIME";
        for prefix in self.place.prefixes() {
            match self.runtime.block_on(self.get(&prefix.clone().join(MANIFEST))) {
                Ok(text) => return Ok((prefix, text)),
                Err(Error::NotFound { .. }) => {}
                Err(Error::PermissionDenied { .. }) => {
                    why = "403 Forbidden: either there is no complete backup (S3 says so only with s3:ListBucket), or the \
                           credentials are wrong or lack s3:GetObject";
                }
                Err(error) => return Err(failure(&self.place, &error)),
            }
        }
        Err(Failure::Input(format!("{}: {why}", self.place)))
    }

    async fn get(&self, name: &Name) -> Result<Bytes, Error> {
        self.store.get(name).await?.bytes().await
    }

    /// Uploads the complete backup in a directory, and reports progress.
    ///
    /// # Errors
    /// When the upload fails. The store then has no backup.
    pub fn send(
        &self,
        folder: &Path,
        manifest: &Manifest,
        mode: PutMode,
        told: impl Fn(u64, u64),
    ) -> Result<(), Failure> {
        let lost = |error: Error| {
            let said = failure(&self.place, &error);
            Failure::Input(format!(
                "{said}. The backup is kept in {}: run the command again to upload it",
                folder.display()
            ))
        };
        let data = self.place.object(&manifest.name_of_data());
        self.multipart.run(|store| {
            let id = self.runtime.block_on(store.create_multipart(&data)).map_err(lost)?;
            let uploaded = self.runtime.block_on(upload(store, &folder.join(DATA), &data, &id, &lost, &told));
            // Abort the upload, or its parts would be billed until someone deletes them.
            uploaded.inspect_err(|_| drop(self.runtime.block_on(store.abort_multipart(&data, &id))))
        })?;
        self.runtime.block_on(async {
            let (name, text) = (self.place.object(MANIFEST), manifest.written());
            let is_conditional = matches!(mode, PutMode::Create);
            let written = match is_conditional {
                true => self.put_unless_exists(&name, text.clone().into()).await,
                false => self.put(&name, text.clone().into(), PutMode::Overwrite).await,
            };
            match written {
                // If only the reply to the first attempt was lost, the retry finds our own manifest, which is a success.
                Err(Error::AlreadyExists { .. }) if self.get(&name).await.is_ok_and(|found| found == text) => Ok(()),
                Err(Error::AlreadyExists { .. }) => Err(self.exists()),
                written => written.map_err(lost),
            }
        })
    }

    async fn put(&self, name: &Name, content: Bytes, mode: PutMode) -> Result<(), Error> {
        let put = async |store: &AmazonS3| store.put_opts(name, content.clone().into(), mode.clone().into()).await;
        self.single.send(put).await.map(drop)
    }

    /// Writes an object with `If-None-Match`, or without it for a store that lacks that.
    async fn put_unless_exists(&self, name: &Name, content: Bytes) -> Result<(), Error> {
        match self.put(name, content.clone(), PutMode::Create).await {
            Err(error) if matches!(error, Error::NotImplemented { .. }) || uploads::is_not_implemented(&error) => {
                self.put(name, content, PutMode::Overwrite).await
            }
            written => written,
        }
    }

    /// Downloads a complete backup, and reports progress.
    ///
    /// # Errors
    /// When the backup is missing or corrupt.
    pub fn fetch(&self, told: impl Fn(u64, u64)) -> Result<(Data, Manifest), Failure> {
        let (prefix, text) = self.find_manifest()?;
        let manifest = Manifest::read(&text, &Path::new(&self.place.to_string()).join(MANIFEST))?;
        let (file, length) = (unnamed_file()?, manifest.length());
        let unwritten = |error| FolderError::Io { path: temporary_folder(), error };
        let name = prefix.join(manifest.name_of_data());
        for at in (0..length).step_by(PART_BYTES as usize) {
            let part = self.request(self.store.get_range(&name, at..length.min(at + PART_BYTES)))?;
            let part = part.ok_or_else(|| Failure::Input(format!("{}: {name} is missing", self.place)))?;
            (&file).write_all(&part).map_err(unwritten)?;
            told(at, length);
        }
        (&file).rewind().map_err(unwritten)?;
        Ok((Data::read_whole(file, Path::new(&self.place.to_string()).join(DATA), &manifest)?, manifest))
    }
}

/// Sends a file as the parts of a multipart upload, and completes that.
async fn upload(
    store: &AmazonS3,
    path: &Path,
    name: &Name,
    id: &MultipartId,
    lost: &dyn Fn(Error) -> Failure,
    told: &dyn Fn(u64, u64),
) -> Result<(), Failure> {
    let unread = |error| Failure::from(FolderError::Io { path: path.to_owned(), error });
    let file = File::open(path).map_err(unread)?;
    let length = file.metadata().map_err(unread)?.len();
    let part = PART_BYTES.max(length / MAX_PARTS);
    let (mut sending, mut sent) = (FuturesOrdered::new(), Vec::new());
    for (index, at) in (0..length).step_by(part as usize).enumerate() {
        let mut bytes = Vec::new();
        (&file).take(part).read_to_end(&mut bytes).map_err(unread)?;
        sending.push_back(store.put_part(name, id, index, bytes.into()));
        if sending.len() >= CONCURRENT_PARTS {
            sent.extend(sending.try_next().await.map_err(lost)?);
        }
        told(at, length);
    }
    while let Some(part) = sending.try_next().await.map_err(lost)? {
        sent.push(part);
    }
    store.complete_multipart(name, id, sent).await.map(drop).map_err(lost)
}

/// The HTTP client uses the process-wide TLS provider, which may already be installed.
fn install_tls_provider() {
    #[expect(
        deprecated,
        reason = "the other one takes minutes to build: docs/internals/decisions/0002-dependencies.md"
    )]
    let _ = rustls::crypto::ring::default_provider().install_default();
}

/// A temporary file that is deleted when it is closed.
fn unnamed_file() -> Result<File, FolderError> {
    let path = temporary_folder().join(format!("keyval-restore-{}", std::process::id()));
    let made = folder::private().create_new(true).open(&path);
    made.and_then(|file| fs::remove_file(&path).map(|()| file)).map_err(|error| FolderError::Io { path, error })
}

async fn unless_cancelled<T>(cancellation: &Cancellation, work: impl Future<Output = T>) -> Result<T, Failure> {
    let mut work = pin!(work);
    loop {
        cancellation.check()?;
        if let Ok(result) = timeout(CANCELLATION_POLL, &mut work).await {
            return Ok(result);
        }
    }
}

/// Fails quickly without credentials or a connection. Any other failure is left to the requests that follow, which retry for long.
async fn first_contact(store: &AmazonS3, place: &Place, is_signed: bool, notify: fn(&str)) -> Result<(), Failure> {
    if is_signed && let Err(error) = store.credentials().get_credential().await {
        let hint = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE";
        return Err(Failure::Input(format!("{place}: cannot obtain credentials ({hint}): {error}")));
    }
    let Err(error @ Error::Generic { .. }) = store.head(&place.object(MANIFEST)).await else { return Ok(()) };
    let first: &(dyn std::error::Error + 'static) = &error;
    let causes = || std::iter::successors(Some(first), |error| error.source());
    if causes().filter_map(|cause| cause.downcast_ref::<HttpError>()).any(|http| http.kind() == HttpErrorKind::Connect)
    {
        return Err(Failure::Input(format!("{place}: {error}: {}", causes().last().unwrap_or(first))));
    }
    notify(&format!("{place}: {error}; retrying"));
    Ok(())
}

fn failure(place: &Place, error: &Error) -> Failure {
    let hint = match error.to_string().contains("403 Forbidden") {
        true => {
            " (check the credentials; a backup needs s3:PutObject and s3:AbortMultipartUpload, a restore s3:GetObject, \
             a list s3:ListBucket, and scheduled backups all of these and s3:DeleteObject)"
        }
        false => "",
    };
    Failure::Input(format!("{place}: {error}{hint}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_a_directory_or_a_name_in_a_bucket() {
        let place = |text: &str| Target::of(PathBuf::from(text));
        let objects =
            |bucket: &str, name: &str| Ok(Target::Objects(Place { bucket: bucket.into(), name: name.into() }));
        assert_eq!(place("/backups/monday"), Ok(Target::Folder("/backups/monday".into())));
        assert_eq!(place("s3://backups/monday"), objects("backups", "monday"));
        assert_eq!(place("s3://backups/mesh/monday/"), objects("backups", "mesh/monday"));
        assert_eq!([place("s3://backups"), place("S3://backups/")], [objects("backups", ""), objects("backups", "")]);
        for odd in ["s3:/backups/monday", "s3:backups", "s3://", "s3:///monday", "ftp://backups/monday"] {
            assert!(place(odd).is_err(), "{odd}");
        }
    }

    #[test]
    fn the_staging_directory_is_private() {
        let place = Place { bucket: "backups".into(), name: format!("test-{}", std::process::id()) };
        let folder = place.folder(MeshId(1)).expect("a folder");
        assert_eq!(place.folder(MeshId(1)).expect("the same"), folder);
        fs::remove_dir(&folder).expect("it is empty");
        std::os::unix::fs::symlink("/", &folder).expect("room");
        assert!(place.folder(MeshId(1)).is_err(), "somebody else's");
        fs::remove_file(&folder).expect("the process is our child");
    }
}
