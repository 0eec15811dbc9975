//! Converts a Redis configuration for `keyval init`, which chooses the addresses, files and certificates itself.

use std::path::{Path, PathBuf};

use keyval_acl::{DEFAULT_USER, PasswordHash, User};
use keyval_dispatch::acl::find_name;

use super::access::read_users;
use super::conversion::Conversion;
use super::report::{Report, Verdict};

/// The user that is added to converted users, because none of those need be allowed to run the tools.
pub(crate) const ADMINISTRATOR: &str = "keyval-admin";

/// What a mesh's settings and users are made from.
pub(crate) struct MeshSource<'a> {
    /// A redis.conf and its sentinel.conf. May be empty.
    pub files: &'a [PathBuf],
    /// Takes the place of the redis.conf's users.
    pub acl_file: Option<&'a Path>,
    /// The default user's password, unless Redis had one.
    pub fallback_password: &'a str,
    pub administrator_password: &'a str,
}

/// The settings and users of a mesh. `client.password` is always set.
///
/// # Errors
/// What is wrong, with the file and line.
pub(crate) fn convert_for_mesh(source: &MeshSource<'_>) -> Result<Report, String> {
    let (mut conversion, sentinel) = Conversion::of(source.files)?;
    if !source.files.is_empty() {
        conversion.storage()?;
        conversion.mesh_ports()?;
    }
    conversion.mesh_access(source)?;
    conversion.defer_eviction();
    if let Some(zone) = conversion.take_enabled("availability-zone") {
        conversion.report.note(Verdict::Unnecessary, &zone, "Each host has its own node.zone.");
    }
    conversion.finish(sentinel)
}

impl Conversion {
    fn mesh_ports(&mut self) -> Result<(), String> {
        if self.take_yes("cluster-enabled")?.is_none() {
            self.keep_packed();
        }
        let is_of_listener = |name: &str| {
            matches!(name, "bind" | "port" | "protected-mode")
                || name.starts_with("tls-")
                || name.starts_with("unixsocket")
                || name.contains("-announce-")
        };
        let reason = "The nodes listen on all interfaces, at port 6234 and for cluster clients at 7234. Clients need a \
                      password and TLS with ca.crt, but no certificate of their own. To admit clients without TLS, pass \
                      --set tls.mode=optional.";
        for directive in self.remaining.extract_if(.., |directive| is_of_listener(&directive.name)) {
            self.report.review(&directive, reason);
        }
        Ok(())
    }

    fn mesh_access(&mut self, source: &MeshSource<'_>) -> Result<(), String> {
        match self.take("requirepass").filter(|password| password.text() != Ok("")) {
            Some(password) if password.text()?.ends_with(['\r', '\n']) => {
                return Err(password.error("a password file cannot hold a password that ends with a line break"));
            }
            Some(password) => self.report.convert(&password, "client.password", password.text()?)?,
            None => self.report.set("client.password", source.fallback_password, ""),
        }
        let lines = self.take_all("user");
        let acl_file = self.take_enabled("aclfile");
        let (renames, denials) = self.renamed_commands()?;
        let all_channels = self.users_start_with_all_channels()?;
        let mut users = match (source.acl_file, &acl_file) {
            (Some(path), _) => read_users(&path.display().to_string(), all_channels)?,
            (None, Some(acl_file)) => read_users(&self.path(acl_file)?, all_channels)
                .map_err(|why| acl_file.error(format!("{why}; --acl names a copy of the file")))?,
            (None, None) => super::access::parse_users(&lines, all_channels)?,
        };
        if renames.is_empty() && self.adds_nothing(&users) {
            return Ok(());
        }
        // Redis may have relied on its bind addresses to keep strangers out.
        for (name, user) in users.iter_mut().filter(|(_, user)| user.is_open()) {
            let subject = format!("user {}", String::from_utf8_lossy(name));
            self.report.review_of(subject, "Had no password, and now has the one in the file `password`.");
            let rule = format!(">{}", self.report.value("client.password").expect("set above"));
            *user = user.with_rules(&[rule.as_bytes()], &find_name).map_err(|error| error.to_string())?;
        }
        let password = self.report.value("client.password").expect("set above").to_owned();
        let lacks_password =
            |user: &&mut User| user.is_enabled() && !user.accepts(&PasswordHash::of(password.as_bytes()));
        if let Some(user) = users.get_mut(DEFAULT_USER).filter(lacks_password) {
            self.report.review_of("user default".to_owned(), "Also accepts the password in the file `password`.");
            *user =
                user.with_rules(&[format!(">{password}").as_bytes()], &find_name).map_err(|error| error.to_string())?;
        }
        if users.contains_key(ADMINISTRATOR.as_bytes()) {
            return Err(format!("the user {ADMINISTRATOR} is reserved for keyval's tools; rename it"));
        }
        self.write_acl_file(users, &denials)?;
        let login = format!(">{}", source.administrator_password);
        let rules = ["on", &login, "~*", "&*", "+@all"].map(str::as_bytes);
        let administrator = User::default().with_rules(&rules, &find_name).map_err(|error| error.to_string())?;
        let line = keyval_acl::file::line(ADMINISTRATOR.as_bytes(), &administrator);
        self.report.acl_lines.push(String::from_utf8_lossy(&line).into_owned());
        Ok(())
    }

    /// Leaves out a policy that evicts, with which a mesh that is too small would lose keys during the migration.
    fn defer_eviction(&mut self) {
        let Some(policy) = self.take("maxmemory-policy") else { return };
        let name = policy.text().unwrap_or_default().to_lowercase().replace("-lrm", "-lru");
        if name == "noeviction" || keyval_settings::check_value("memory.policy", &name).is_err() {
            self.remaining.push(policy);
            return;
        }
        let reason = format!(
            "Left out, so that a mesh that is too small reports OOM while the data is copied. Afterwards, run \
             `CONFIG SET maxmemory-policy {name}`."
        );
        self.report.review(&policy, reason);
    }
}
