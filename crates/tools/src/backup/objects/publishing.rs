//! Uploads and deletes scheduled backups. After a failover, two nodes may upload the same one at once.
//!
//! A data file is named after its snapshot's time. A node first creates a *claim* of that name, so no two nodes write one data file.
//! The claim holds the id of the multipart upload, which lets retention abort it if the node dies. The manifest is created last and
//! never replaced, so the first complete upload wins.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use object_store::multipart::MultipartStore;
use object_store::path::Path as Name;
use object_store::{Error, ObjectStoreExt, PutMode};
use tokio::time::timeout;

use super::{Objects, failure, upload};
use crate::backup::Failure;
use crate::backup::folder::{DATA, MANIFEST, Manifest};

/// How long a failed or cancelled upload tries to remove its objects. Retention removes what stays.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(3);

fn claim_of(data: &str) -> String {
    data.replace(".data", ".claim")
}

impl Objects {
    /// Uploads the complete backup in `folder` under this name. Returns false if another node's manifest was there first.
    pub fn publish(&self, name: &str, folder: &Path, manifest: &Manifest) -> Result<bool, Failure> {
        let (place, file) = (self.place.child(name), manifest.name_of_data());
        let (data, claim) = (place.object(&file), place.object(&claim_of(&file)));
        let failed = |error: Error| failure(&place, &error);
        let remove = || {
            self.clean_up(async { self.store.delete(&data).await.and(self.store.delete(&claim).await) });
        };
        self.multipart.run(|store| {
            let id = self.run(store.create_multipart(&data))?.map_err(failed)?;
            let abort = || self.clean_up(store.abort_multipart(&data, &id));
            let claimed = self.run(self.create(&claim, Bytes::from(id.clone()))).and_then(|made| made.map_err(failed));
            if !claimed.inspect_err(|_| abort())? {
                abort();
                return Err(Failure::Input(format!("{place}: another node is uploading this backup")));
            }
            let uploaded = self.run(upload(store, &folder.join(DATA), &data, &id, &failed, &|_, _| ()));
            uploaded.and_then(|uploaded| uploaded).inspect_err(|_| {
                abort();
                remove();
            })
        })?;
        // After an error the manifest may exist nonetheless, so the data must stay.
        let is_first = self.run(self.create(&place.object(MANIFEST), manifest.written().into()))?.map_err(failed)?;
        if !is_first {
            remove();
        }
        Ok(is_first)
    }

    /// Writes an object unless it exists. Returns whether it now has this content, which it also has if a reply was lost.
    async fn create(&self, name: &Name, content: Bytes) -> Result<bool, Error> {
        // Some stores ignore the condition of the write. This narrows the race on those to the time of one request.
        match self.get(name).await {
            Err(Error::NotFound { .. }) => {}
            found => return found.map(|found| found == content),
        }
        match self.put_unless_exists(name, content.clone()).await {
            Err(Error::AlreadyExists { .. }) => Ok(self.get(name).await? == content),
            written => written.map(|()| true),
        }
    }

    /// Writes a file directly under this place.
    pub fn write_file(&self, file: &str, content: Bytes) -> Result<(), Failure> {
        let written = self.run(self.put(&self.place.object(file), content, PutMode::Overwrite))?;
        written.map_err(|error| failure(&self.place, &error))
    }

    /// Deletes several objects directly under this place at once.
    pub fn delete_files(&self, files: &[String]) -> Result<(), Failure> {
        let delete = async |file: &String| self.store.delete(&self.place.object(file)).await;
        let results = self.run(join_all(files.iter().map(delete)))?;
        let error = results.into_iter().filter_map(Result::err).find(|error| !matches!(error, Error::NotFound { .. }));
        error.map_or(Ok(()), |error| Err(failure(&self.place, &error)))
    }

    fn clean_up(&self, request: impl Future<Output = Result<(), Error>>) {
        let _ = self.runtime.block_on(async { timeout(CLEANUP_TIMEOUT, request).await });
    }

    /// Deletes a file of the backup with this name. For a claim, it first aborts the upload.
    pub fn discard(&self, name: &str, file: &str) -> Result<(), Failure> {
        let place = self.place.child(name);
        let object = place.object(file);
        if let Some(stem) = file.strip_suffix(".claim")
            && let Some(id) = self.request(self.get(&object))?
        {
            let (data, id) = (place.object(&format!("{stem}.data")), String::from_utf8_lossy(&id).into_owned());
            // Stores differ in their error for an upload that has ended, which is the usual case.
            self.clean_up(self.store.abort_multipart(&data, &id));
        }
        self.request(self.store.delete(&object)).map(drop)
    }

    /// The manifest goes last, because it proves to the next run that an interrupted deletion was of this mesh's backup.
    pub fn delete_backup(&self, name: &str, manifest: &Manifest) -> Result<(), Failure> {
        let (place, data) = (self.place.child(name), manifest.name_of_data());
        let files = [claim_of(&data), data, MANIFEST.to_owned()];
        files.iter().try_for_each(|file| self.request(self.store.delete(&place.object(file))).map(drop))
    }
}
