//! Lists the backups under a prefix of an object store.

use std::path::Path;

use crate::backup::log::LOG_PREFIX;
use bytes::Bytes;
use futures_util::TryStreamExt;
use futures_util::future::join_all;
use keyval_types::MeshId;
use object_store::path::Path as Name;
use object_store::{ListResult, ObjectStore, ObjectStoreExt};

use super::{Objects, Place, Target};
use crate::backup::Failure;
use crate::backup::catalog::{Condition, Entry};
use crate::backup::folder::MANIFEST;

/// A backup and its objects.
pub struct Listing {
    pub entry: Entry,
    pub files: Vec<StoredFile>,
}

/// One object, named without its prefix.
pub struct StoredFile {
    pub name: String,
    pub modified_ms: u64,
    size: u64,
}

impl StoredFile {
    /// The time of the backup to which this data file or claim belongs, if it is one of this mesh.
    pub fn cut_ms(&self, mesh: MeshId) -> Option<u64> {
        let stem = self.name.strip_suffix(".data").or(self.name.strip_suffix(".claim"))?;
        stem.strip_prefix(&format!("{mesh}-"))?.parse().ok()
    }
}

impl Objects {
    /// The backup at this place, if it is one, and the backups directly under it.
    pub fn entries(&self) -> Result<Vec<Entry>, Failure> {
        let own = self.listing("")?;
        Ok(own.into_iter().chain(self.listings(|_| true)?).map(|listing| listing.entry).collect())
    }

    /// The backups directly under this place whose names are wanted.
    pub fn listings(&self, is_wanted: impl Fn(&str) -> bool) -> Result<Vec<Listing>, Failure> {
        let names = self.folder_names()?.into_iter().filter(|name| is_wanted(name) && !name.starts_with(LOG_PREFIX));
        names.filter_map(|name| self.listing(&name).transpose()).collect()
    }

    /// The prefixes directly under this place.
    pub fn folder_names(&self) -> Result<Vec<String>, Failure> {
        Ok(self.list(&self.place)?.common_prefixes.iter().filter_map(Name::filename).map(str::to_owned).collect())
    }

    /// The objects directly under this place.
    pub fn file_names(&self) -> Result<Vec<String>, Failure> {
        let objects = self.list(&self.place)?.objects;
        Ok(objects.iter().filter_map(|object| object.location.filename()).map(str::to_owned).collect())
    }

    /// The objects under this place whose names sort after `file`.
    pub fn file_names_after(&self, file: &str) -> Result<Vec<String>, Failure> {
        let prefix = self.place.prefixes().swap_remove(0);
        let objects = self.store.list_with_offset(Some(&prefix), &self.place.object(file));
        let objects: Vec<_> = self.request(objects.try_collect())?.unwrap_or_default();
        Ok(objects.iter().filter_map(|object| object.location.filename()).map(str::to_owned).collect())
    }

    /// The first `limit` bytes of an object directly under this place. None if it does not exist.
    pub fn read_file(&self, file: &str, limit: Option<u64>) -> Result<Option<Bytes>, Failure> {
        let name = self.place.object(file);
        match limit {
            Some(limit) => self.request(self.store.get_range(&name, 0..limit)),
            None => self.request(self.get(&name)),
        }
    }

    /// Like [`Self::read_file`] for several objects at once. None stands for any failure.
    pub fn read_files(&self, files: &[(String, u64)]) -> Vec<Option<Bytes>> {
        let read =
            async |(file, limit): &(String, u64)| self.store.get_range(&self.place.object(file), 0..*limit).await.ok();
        self.run(join_all(files.iter().map(read))).unwrap_or_default()
    }

    /// The backup of this name under this place, or the place itself if the name is empty. None if it has no file of a backup.
    pub fn listing(&self, name: &str) -> Result<Option<Listing>, Failure> {
        let place = self.place.child(name);
        let mut files = Vec::new();
        for object in self.list(&place)?.objects {
            let name = object.location.filename().unwrap_or_default().to_owned();
            files.push(StoredFile {
                name,
                modified_ms: object.last_modified.timestamp_millis() as u64,
                size: object.size,
            });
        }
        let size_of = |name: &str| files.iter().find(|file| file.name == name).map(|file| file.size);
        let text = match size_of(MANIFEST) {
            Some(_) => self.request(self.get(&place.object(MANIFEST))).transpose(),
            None => None,
        };
        self.cancellation.check()?;
        let path = Path::new(&place.to_string()).join(MANIFEST);
        let condition = match text {
            // A lifecycle rule may have moved an old backup to cold storage.
            Some(Err(failure)) => Condition::Unreadable(failure.to_string()),
            Some(Ok(text)) => Condition::of(&text, &path, |manifest| size_of(&manifest.name_of_data())),
            None if files.iter().any(|file| file.name.ends_with(".data") || file.name.ends_with(".claim")) => {
                Condition::Unfinished
            }
            None => return Ok(None),
        };
        Ok(Some(Listing { entry: Entry { name: name.to_owned(), location: Target::Objects(place), condition }, files }))
    }

    fn list(&self, place: &Place) -> Result<ListResult, Failure> {
        let prefix = place.prefixes().swap_remove(0);
        let listed = self.request(self.store.list_with_delimiter(Some(&prefix)))?;
        listed.ok_or_else(|| Failure::Input(format!("{place}: no such bucket")))
    }
}
