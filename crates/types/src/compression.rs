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

impl CompressionMode {
    /// The name of the setting.
    pub const KEY: &str = "memory.compress";

    /// All values, in the order of their declaration.
    pub const ALL: [Self; 3] = [Self::Auto, Self::Always, Self::Off];

    /// The value as an operator writes it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Always => "always",
            Self::Off => "off",
        }
    }
}
