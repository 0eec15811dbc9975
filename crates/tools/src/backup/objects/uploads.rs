//! Uploads with a checksum, or without one for a store that refuses it.
//!
//! A bucket with Object Lock takes no upload without a checksum, and some stores take none with
//! one. Their errors differ, so after any refusal the upload is tried without. Only if that
//! succeeds do the later ones go without too.

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};

use object_store::Error;
use object_store::aws::AmazonS3;

/// Two clients that differ only in their retries.
#[derive(Clone)]
pub struct Clients {
    pub patient: AmazonS3,
    /// Goes first, because a store may refuse a header with a status that looks temporary.
    pub impatient: AmazonS3,
}

impl Clients {
    async fn send<T>(&self, request: &impl AsyncFn(&AmazonS3) -> Result<T, Error>) -> Result<T, Error> {
        match request(&self.impatient).await {
            Err(error @ Error::Generic { .. }) if !is_refusal(&error) => request(&self.patient).await,
            result => result,
        }
    }
}

/// The clients for one kind of upload.
pub struct Uploads {
    /// With checksums. None if the configuration wants none.
    checked: Option<Clients>,
    plain: Clients,
    are_checksums_refused: AtomicBool,
}

impl Uploads {
    pub fn new(checked: Option<Clients>, plain: Clients) -> Self {
        Self { checked, plain, are_checksums_refused: AtomicBool::new(false) }
    }

    fn checked(&self) -> Option<&Clients> {
        self.checked.as_ref().filter(|_| !self.are_checksums_refused.load(Ordering::Relaxed))
    }

    /// Sends a request that may be repeated.
    pub async fn send<T>(&self, request: impl AsyncFn(&AmazonS3) -> Result<T, Error>) -> Result<T, Error> {
        let Some(checked) = self.checked() else { return self.plain.send(&request).await };
        match checked.send(&request).await {
            Err(refusal) if is_refusal(&refusal) => self.conclude(refusal, self.plain.send(&request).await),
            result => result,
        }
    }

    /// Runs a whole multipart upload, whose requests must agree on the checksums. It must clean up
    /// after a failure.
    pub fn run<E: Display>(&self, upload: impl Fn(&AmazonS3) -> Result<(), E>) -> Result<(), E> {
        let Some(checked) = self.checked() else { return upload(&self.plain.patient) };
        match upload(&checked.patient) {
            Err(refusal) if is_refusal(&refusal) => self.conclude(refusal, upload(&self.plain.patient)),
            result => result,
        }
    }

    /// The result of an upload that was refused with a checksum, and then tried without.
    fn conclude<T, E: Display>(&self, refusal: E, plain: Result<T, E>) -> Result<T, E> {
        match plain {
            Ok(done) => {
                self.are_checksums_refused.store(true, Ordering::Relaxed);
                Ok(done)
            }
            // The store may demand a checksum, which would hide the cause.
            Err(error) if is_refusal(&error) && !is_not_implemented(&error) => Err(refusal),
            Err(error) => Err(error),
        }
    }
}

/// Whether a store may have refused a header. `object_store` reveals a status only in its text. A
/// wrong digest and a timeout are faults of the transfer.
fn is_refusal(error: &impl Display) -> bool {
    let text = error.to_string();
    let has_any = |parts: &[&str]| parts.iter().any(|part| text.contains(part));
    (has_any(&["400 Bad Request", "403 Forbidden"]) || is_not_implemented(error))
        && !has_any(&["BadDigest", "RequestTimeout"])
}

pub fn is_not_implemented(error: &impl Display) -> bool {
    error.to_string().contains("501 Not Implemented")
}
