//! Creates the Unix socket for clients, and removes its file.
//!
//! Only a socket at which nobody listens is replaced, as a crash leaves one behind. Any other file at the path is left alone.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once};

use rustix::fs::Access;
use socket2::{Domain, SockAddr, Socket, Type};

use super::sockets::BACKLOG;

/// A non-blocking listener that is not registered with a runtime yet.
#[derive(Debug)]
pub struct UnixSocket {
    pub file: SocketFile,
    pub listener: UnixListener,
}

/// The file of a socket. The first clone that is dropped removes it. Drop it before the listener: from then on, another process may
/// take the path, and its file may get the same inode number.
#[derive(Clone, Debug)]
pub struct SocketFile {
    path: PathBuf,
    id: (u64, u64),
    removal: Arc<Once>,
}

impl UnixSocket {
    /// Listens at `path`, whose file gets the permission bits `mode`.
    ///
    /// # Errors
    /// `AddrInUse` if a process listens there, and another error if the path cannot be used.
    pub fn listen(path: &Path, mode: u32) -> io::Result<Self> {
        let address = address_of(path)?;
        if is_stale(path, &address)? {
            fs::remove_file(path)?;
        }
        let socket = new_socket()?;
        socket.bind(&address)?;
        let file = SocketFile { path: path.to_owned(), id: file_id(path)?, removal: Arc::new(Once::new()) };
        // Nobody can connect before `listen`, so the permissions hold for every client.
        fs::set_permissions(path, Permissions::from_mode(mode))?;
        socket.listen(BACKLOG)?;
        Ok(Self { file, listener: socket.into() })
    }

    /// Checks that [`Self::listen`] could use `path` once `data_dir` exists, and changes nothing.
    ///
    /// # Errors
    /// As [`Self::listen`].
    pub fn check(path: &Path, data_dir: &Path) -> io::Result<()> {
        is_stale(path, &address_of(path)?)?;
        let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        if data_dir.starts_with(directory) && !directory.exists() {
            return Ok(());
        }
        rustix::fs::access(directory, Access::WRITE_OK | Access::EXEC_OK).map_err(io::Error::from)
    }
}

impl SocketFile {
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        self.removal.call_once(|| {
            if file_id(&self.path).is_ok_and(|id| id == self.id) {
                // A file that stays is replaced at the next start.
                let _ = fs::remove_file(&self.path);
            }
        });
    }
}

fn new_socket() -> io::Result<Socket> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

fn address_of(path: &Path) -> io::Result<SockAddr> {
    let too_long =
        |_| io::Error::new(ErrorKind::InvalidInput, "the path is too long for a socket; use at most 100 bytes");
    SockAddr::unix(path).map_err(too_long)
}

fn file_id(path: &Path) -> io::Result<(u64, u64)> {
    fs::symlink_metadata(path).map(|metadata| (metadata.dev(), metadata.ino()))
}

/// True for a socket at which nobody listens, and false if there is no file. Anything else is an error.
fn is_stale(path: &Path, address: &SockAddr) -> io::Result<bool> {
    let metadata = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        found => found?,
    };
    if !metadata.file_type().is_socket() {
        let reason = "the file exists and is not a socket; remove it, or choose another path";
        return Err(io::Error::new(ErrorKind::AlreadyExists, reason));
    }
    match new_socket()?.connect(address) {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(true),
        // A listener whose queue is full causes `WouldBlock`.
        Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
        _ => Err(io::Error::new(ErrorKind::AddrInUse, "the socket is in use; stop its server, or choose another path")),
    }
}
