//! The mesh's directory. New files are written to a staging folder and checked there, so a failure changes nothing.

use std::fmt;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use keyval_os::files;
use keyval_settings::{Settings, Sources};
use tempfile::TempDir;

use super::certificates::Names;
use super::host::Host;

/// The names of the files, at the top of the directory and in each host's folder.
pub(super) mod file {
    pub const SETTINGS: &str = "keyval.toml";
    pub const PASSWORD: &str = "password";
    pub const ADMINISTRATOR_PASSWORD: &str = "admin-password";
    pub const SECRET: &str = "secret";
    pub const CA: &str = "ca.crt";
    pub const CA_KEY: &str = "ca.key";
    pub const CERTIFICATE: &str = "node.crt";
    pub const KEY: &str = "node.key";
    pub const USERS: &str = "acl/users.acl";
    pub const INSTALLER: &str = "install.sh";
    pub const WRITABLE_PATHS: &str = "writable-paths";
    pub const CLIENT_CERTIFICATE: &str = "client.crt";
    pub const CLIENT_KEY: &str = "client.key";
    /// Has the folders of the hosts that were replaced or removed.
    pub const REMOVED: &str = ".removed";

    pub const AT_TOP: [&str; 7] =
        [PASSWORD, ADMINISTRATOR_PASSWORD, SECRET, CA, CA_KEY, CLIENT_CERTIFICATE, CLIENT_KEY];
}

pub(super) struct Directory {
    /// Absolute, so that the printed commands work anywhere.
    root: PathBuf,
}

impl fmt::Display for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.root.display().fmt(f)
    }
}

impl Directory {
    pub fn at(path: &Path) -> Result<Self, String> {
        let root = std::path::absolute(path).map_err(|error| failed("use", path, &error))?;
        if root.to_str().is_none_or(|text| text.contains(char::is_control)) {
            return Err(
                "the directory's path must be printable text, because the commands for the hosts name it".into()
            );
        }
        Ok(Self { root: root.components().collect() })
    }

    pub fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.root.join(name)
    }

    pub fn has(&self, name: impl AsRef<Path>) -> bool {
        self.path(name).symlink_metadata().is_ok()
    }

    pub fn read(&self, name: impl AsRef<Path>) -> Result<String, String> {
        let path = self.path(name);
        fs::read_to_string(&path).map_err(|error| failed("read", &path, &error))
    }

    /// The hosts that have a folder, in order. There is at least one.
    pub fn hosts(&self) -> Result<Vec<Host>, String> {
        let entries = fs::read_dir(&self.root).map_err(|error| failed("read", &self.root, &error))?;
        let named = entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse::<Host>().ok());
        let mut hosts: Vec<Host> = named.filter(|host| self.has(host.file(file::SETTINGS))).collect();
        if hosts.is_empty() {
            return Err(format!("{self} has no host's folder; prepare a mesh with --hosts"));
        }
        hosts.sort();
        Ok(hosts)
    }

    /// The other hosts. Fails unless this one has a folder.
    pub fn hosts_except(&self, host: &Host) -> Result<Vec<Host>, String> {
        let mut hosts = self.hosts()?;
        let place = hosts.iter().position(|it| it == host).ok_or_else(|| format!("{self} has no folder for {host}"))?;
        hosts.remove(place);
        Ok(hosts)
    }

    /// Moves a host's folder to [`file::REMOVED`], in place of an earlier one.
    pub fn set_aside(&self, host: &Host) -> Result<(), String> {
        create_private(&self.path(file::REMOVED))?;
        let aside = self.path(file::REMOVED).join(host.to_string());
        if aside.exists() {
            fs::remove_dir_all(&aside).map_err(|error| failed("remove", &aside, &error))?;
        }
        fs::rename(self.path(host.to_string()), &aside).map_err(|error| failed("write", &aside, &error))
    }

    /// The hosts that were replaced or removed, and not added again.
    pub fn former_hosts(&self) -> Vec<Host> {
        let removed = Self { root: self.path(file::REMOVED) }.hosts().unwrap_or_default();
        removed.into_iter().filter(|host| !self.has(host.file(file::SETTINGS))).collect()
    }

    /// The address of a host's client port.
    pub fn address_of(&self, host: &Host) -> Result<String, String> {
        Ok(host.with_port(self.settings_of(host)?.client.listen.port()))
    }

    /// The host's settings, without this process's environment.
    pub fn settings_of(&self, host: &Host) -> Result<Settings, String> {
        let file = Some(self.path(host.file(file::SETTINGS)));
        let sources = Sources { file, environment: Some(Vec::new()), flags: Vec::new() };
        keyval_settings::load_with_warnings(&sources, &mut Vec::new()).map_err(|error| error.to_string())
    }

    pub fn names_of(&self, host: &Host) -> Result<Names, String> {
        Names::read(&self.path(host.file(file::CERTIFICATE)))
    }

    /// Creates the directory if necessary.
    pub fn stage(&self) -> Result<Staging<'_>, String> {
        create_private(&self.root)?;
        let folder =
            TempDir::with_prefix_in(".new-", &self.root).map_err(|error| failed("write", &self.root, &error))?;
        Ok(Staging { target: self, staged: Self { root: folder.path().to_owned() }, _folder: folder })
    }
}

/// New files, laid out as in the directory. Those that are not moved there are deleted on drop.
pub(super) struct Staging<'a> {
    target: &'a Directory,
    staged: Directory,
    _folder: TempDir,
}

impl Staging<'_> {
    pub fn directory(&self) -> &Directory {
        &self.staged
    }

    pub fn write(&self, name: impl AsRef<Path>, content: &str) -> Result<(), String> {
        let path = self.staged.path(name);
        create_private(path.parent().expect("the path is below the staging folder"))?;
        files::replace(&path, content.as_bytes(), files::PRIVATE).map_err(|error| failed("write", &path, &error))
    }

    /// Rewrites an error about a staged file, whose path would mean nothing to the user.
    pub fn with_final_paths(&self, error: &str) -> String {
        error.replace(&self.staged.to_string(), &self.target.to_string())
    }

    /// Moves everything into the directory, unless that would replace something.
    pub fn commit(self) -> Result<(), String> {
        let root = &self.staged.root;
        let entries = fs::read_dir(root).and_then(|entries| entries.collect::<io::Result<Vec<_>>>());
        let entries = entries.map_err(|error| failed("read", root, &error))?;
        let names: Vec<PathBuf> = entries.iter().map(|entry| entry.file_name().into()).collect();
        if let Some(taken) = names.iter().find(|name| self.target.has(name)) {
            return Err(format!("{} exists already; nothing was changed", self.target.path(taken).display()));
        }
        names.iter().try_for_each(|name| self.replace(name))
    }

    /// Moves one file or folder into the directory.
    pub fn replace(&self, name: &Path) -> Result<(), String> {
        let path = self.target.path(name);
        fs::rename(self.staged.path(name), &path).map_err(|error| failed("write", &path, &error))
    }
}

fn create_private(path: &Path) -> Result<(), String> {
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(|error| failed("create", path, &error))
}

fn failed(verb: &str, path: &Path, error: &io::Error) -> String {
    format!("cannot {verb} {}: {error}", path.display())
}
