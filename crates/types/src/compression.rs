//! The values of the setting `memory.compress`.

/// When a node compresses its idle values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CompressionMode {
    /// Once the data takes half of a memory limit.
    #[default]
    Auto,
    /// With or without a limit.
    Always,
    /// Never. Compressed values become plain again, as far as they fit.
    Off,
}
