//! The permissions of the Unix socket for clients.

use super::text::{Text, clean};

const OWNER: u32 = 0o600;

/// `client.socket_permissions`: the permission bits of the socket's file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SocketPermissions(pub u32);

impl Default for SocketPermissions {
    fn default() -> Self {
        Self(OWNER)
    }
}

impl Text for SocketPermissions {
    /// The owner needs access, to tell after a crash that nobody listens. That also refuses TOML's `0o660`, which arrives as 432.
    fn read(text: &str) -> Result<Self, String> {
        let bits = u32::from_str_radix(clean(text), 8).ok().filter(|bits| (OWNER..=0o777).contains(bits));
        bits.map(Self).ok_or_else(|| "expected octal digits from \"600\" to \"777\", such as \"660\"".into())
    }

    fn show(&self) -> String {
        format!("{:o}", self.0)
    }
}
