//! Reloads the mesh secrets that come from files.

use std::path::{Path, PathBuf};
use std::sync::Weak;
use std::thread;
use std::time::Duration;

use keyval_settings::{Secret, Settings, read_optional_secret, read_secret};

use super::{MeshSecrets, Secrets};

const WATCH_INTERVAL: Duration = Duration::from_millis(500);

struct Files {
    current: Option<PathBuf>,
    next: Option<PathBuf>,
    previous: Option<PathBuf>,
    /// The values at start-up, which stay for the secrets without a file.
    initial: Secrets,
}

/// Starts a thread that follows the files, if there are any.
pub(super) fn watch(settings: &Settings, initial: Secrets, secrets: Weak<MeshSecrets>) {
    let files = Files {
        current: settings.mesh.secret_file.clone(),
        next: settings.mesh.next_secret_file.clone(),
        previous: settings.mesh.previous_secret_file.clone(),
        initial,
    };
    if files.current.is_some() || files.next.is_some() || files.previous.is_some() {
        let watcher = thread::Builder::new().name("secret-files".into()).spawn(move || files.follow(&secrets));
        watcher.expect("a thread can be spawned at startup");
    }
}

impl Files {
    /// Reloads only what has stayed the same for an interval, since a file may be half written, and several rarely change together.
    fn follow(&self, secrets: &Weak<MeshSecrets>) {
        let mut earlier = Ok(self.initial.clone());
        loop {
            thread::sleep(WATCH_INTERVAL); // polling interval
            let Some(secrets) = secrets.upgrade() else { return };
            let read = self.read();
            if read == earlier {
                secrets.reload(read);
            } else {
                earlier = read;
            }
        }
    }

    fn read(&self) -> Result<Secrets, String> {
        let mut secrets = self.initial.clone();
        fill(&mut secrets.current, "mesh.secret_file", self.current.as_deref(), read_secret)?;
        fill(&mut secrets.next, "mesh.next_secret_file", self.next.as_deref(), read_optional_secret)?;
        fill(&mut secrets.previous, "mesh.previous_secret_file", self.previous.as_deref(), read_optional_secret)?;
        Ok(secrets)
    }
}

fn fill(
    secret: &mut Secret,
    key: &str,
    file: Option<&Path>,
    read: fn(&Path) -> Result<String, String>,
) -> Result<(), String> {
    if let Some(file) = file {
        secret.0 = read(file).map_err(|why| format!("{key} {}: {why}", file.display()))?;
    }
    Ok(())
}
