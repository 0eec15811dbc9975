//! Fills the secret settings from the files that their `_file` settings name.

use std::path::Path;

use keyval_client::{read_optional_secret, read_secret};

use super::{Secret, Settings, SettingsError};

pub(super) fn read(settings: &mut Settings) -> Result<(), SettingsError> {
    let Settings { client, mesh, archive, .. } = settings;
    fill("client.password", &mut client.password, client.password_file.as_deref(), read_secret)?;
    fill("mesh.secret", &mut mesh.secret, mesh.secret_file.as_deref(), read_secret)?;
    fill("archive.url", &mut archive.url, archive.url_file.as_deref(), read_secret)?;
    archive.url.0 = archive.url.0.trim().to_owned();
    fill("mesh.next_secret", &mut mesh.next_secret, mesh.next_secret_file.as_deref(), read_optional_secret)?;
    fill("mesh.previous_secret", &mut mesh.previous_secret, mesh.previous_secret_file.as_deref(), read_optional_secret)
}

fn fill(
    key: &str,
    secret: &mut Secret,
    file: Option<&Path>,
    read: fn(&Path) -> Result<String, String>,
) -> Result<(), SettingsError> {
    let Some(file) = file else { return Ok(()) };
    if secret.is_set() {
        return Err(SettingsError::Inconsistent {
            keys: format!("{key}, {key}_file"),
            why: "set only one of them".into(),
        });
    }
    let unusable = |why| SettingsError::File { path: format!("{key}_file {}", file.display()), why };
    secret.0 = read(file).map_err(unusable)?;
    Ok(())
}
