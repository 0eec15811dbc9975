//! Fits the paths in a host's settings to the sandbox of the systemd unit (packaging/keyval.service).

use std::path::{Component, Path};

use keyval_settings::Settings;

/// The unit may write below these.
const WRITABLE: [&str; 3] = ["/var/lib/keyval", "/var/backups/keyval", "/run/keyval"];

/// The unit sees these empty, or has a private one that is deleted when it stops.
const HIDDEN: [&str; 8] = ["/home", "/root", "/run/user", "/tmp", "/var/tmp", "/dev", "/proc", "/sys"];

/// The folders that the installer must create and make writable, one per line. None if the unit needs no further ones.
pub(super) fn further_paths(settings: &Settings) -> Result<Option<String>, String> {
    let is_local = |target: &&Path| !target.to_string_lossy().contains("://");
    let written = [
        ("node.data_dir", Some(settings.node.data_dir.as_path())),
        ("backup.target", settings.backup.target.as_deref().filter(is_local)),
    ];
    let mut lines = String::new();
    for (key, path) in written.into_iter().filter_map(|(key, path)| Some((key, path?))) {
        let text = path.to_string_lossy();
        let is_plain = !text.contains(|letter: char| letter.is_control() || "\"\\%".contains(letter));
        let is_direct = path.is_absolute() && path.components().all(|part| part != Component::ParentDir);
        if !is_plain || !is_direct || path.parent().is_none() {
            return Err(format!(
                "{key} must be an absolute path below /, without `..`, quotes, backslashes and percent signs"
            ));
        }
        if let Some(hidden) = HIDDEN.iter().find(|hidden| path.starts_with(hidden)) {
            return Err(format!(
                "{key} = {text}: the service does not see the host's {hidden}; choose a folder outside it"
            ));
        }
        if !WRITABLE.iter().any(|writable| path.starts_with(writable)) {
            lines += &format!("{text}\n");
        }
    }
    Ok((!lines.is_empty()).then_some(lines))
}
