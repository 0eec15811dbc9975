//! The error of loading settings.

/// Why a node cannot start with these settings. One line; it names the key.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    /// The file cannot be read, or is not valid TOML.
    #[error("{path}: {why}")]
    File {
        /// The file's path.
        path: String,
        /// The I/O or syntax error.
        why: String,
    },
    /// There is no such key.
    #[error("{key} ({origin}): unknown setting; config/default.toml lists all settings{}", hint(.near))]
    UnknownKey {
        /// The key as the user wrote it.
        key: String,
        /// The file, the environment, or the flags.
        origin: String,
        /// A known key that the user may have meant.
        near: Option<&'static str>,
    },
    /// A value is invalid.
    #[error("{key} = {value:?} ({origin}): {why}")]
    BadValue {
        /// The key that has the invalid value.
        key: String,
        /// The value as the user wrote it, unless it is secret.
        value: String,
        /// The file, the environment, or the flags.
        origin: String,
        /// A description of the expected value.
        why: String,
    },
    /// The values are valid individually, but not together.
    #[error("{keys}: {why}")]
    Inconsistent {
        /// The keys with their values.
        keys: String,
        /// Why the values conflict, and how to fix that.
        why: String,
    },
}

fn hint(near: &Option<&'static str>) -> String {
    near.map(|near| format!(" (did you mean {near}?)")).unwrap_or_default()
}
