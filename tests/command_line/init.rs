//! `keyval init`, without starting a node. `tests/deployment/init.rs` runs the commands that it prints.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use keyval_settings::{Settings, Sources};
use tempfile::TempDir;

const HOSTS: &str = "10.0.0.1,10.0.0.2,10.0.0.3";

/// A temporary working directory, in which the mesh's files go to `mesh`.
struct Desk(TempDir);

impl Desk {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn try_init(&self, line: &str) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_keyval"));
        command.current_dir(self.0.path()).args(["init", "mesh"]).args(line.split(' ')).output().unwrap()
    }

    /// Returns the standard output and the warnings.
    fn init(&self, line: &str) -> (String, String) {
        let output = self.try_init(line);
        let warnings = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.success(), "{line}: {warnings}");
        (String::from_utf8(output.stdout).unwrap(), warnings)
    }

    /// Asserts that a command fails for this reason, and changes no file.
    #[track_caller]
    fn refuses(&self, line: &str, reason: &str) {
        let before = files(self.0.path());
        let output = self.try_init(line);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(reason), "{line}: {error}");
        assert!(before == files(self.0.path()), "{line} has changed a file");
    }

    fn settings(&self, folder: &str) -> Settings {
        let file = Some(self.path(folder).join("keyval.toml"));
        let sources = Sources { file, environment: Some(Vec::new()), flags: Vec::new() };
        keyval_settings::load_with_warnings(&sources, &mut Vec::new()).unwrap()
    }

    /// Whether OpenSSL, with the checks of the strictest clients, accepts a host's certificate for a name.
    fn is_certified(&self, host: &str, name: &str) -> bool {
        let option = if name.parse::<std::net::IpAddr>().is_ok() { "-verify_ip" } else { "-verify_hostname" };
        let mut verify = Command::new("openssl");
        verify.args(["verify", "-x509_strict", "-purpose", "sslserver", "-CAfile", "mesh/ca.crt", option, name]);
        verify.arg(format!("mesh/{host}/node.crt")).current_dir(self.0.path()).output().unwrap().status.success()
    }
}

fn files(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    found
}

#[test]
fn each_host_gets_a_private_folder_that_works_wherever_it_is_moved() {
    let desk = Desk::new();
    let (commands, warnings) = desk.init(&format!(
        "--hosts {HOSTS} --zones x,y,z --memory 1GiB --backup s3://bucket/mesh --webhook https://pager.test/hook \
         --set alerts.format=slack --set peer.listen=:17000 --alias lb.test --alias 10.0.0.2=two.test"
    ));
    assert_eq!(warnings, "");
    assert_eq!(commands.matches("install.sh").count(), 3, "{commands}");
    let key = desk.read("mesh/ca.key");
    for (path, content) in files(&desk.path("mesh")) {
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600, "{path:?}");
        assert_eq!(content == key.as_bytes(), path == desk.path("mesh/ca.key"), "{path:?}");
    }
    for (name, is_covered) in [("10.0.0.2", true), ("two.test", true), ("lb.test", true), ("10.0.0.1", false)] {
        assert_eq!(desk.is_certified("10.0.0.2", name), is_covered, "{name}");
    }
    assert!(!desk.is_certified("10.0.0.1", "two.test"));

    fs::rename(desk.path("mesh/10.0.0.2"), desk.path("moved here")).unwrap();
    let second = desk.settings("moved here");
    assert_eq!(second.client.password.0, desk.read("mesh/password").trim());
    assert_eq!(second.mesh.secret.0, desk.read("mesh/secret").trim());
    assert_eq!(second.tls.cert, Some(desk.path("moved here/node.crt")));
    assert_eq!(second.mesh.join, ["10.0.0.1:17000", "10.0.0.2:17000", "10.0.0.3:17000"]);
    assert_eq!((second.node.zone.as_str(), second.memory.max), ("y", 1 << 30));
    assert_eq!(second.alerts.webhook.0, "https://pager.test/hook");
    assert!(second.backup.plan().is_some() && second.client.extended_redis_compatibility);
    assert!(desk.settings("mesh/10.0.0.1").mesh.found && !second.mesh.found);
}

#[test]
fn an_added_host_takes_over_edits_and_shared_names_but_founds_nothing() {
    let desk = Desk::new();
    desk.init(&format!("--hosts {HOSTS} --zones x,y,z --memory 1GiB --alias lb.test"));
    let edited = desk.read("mesh/10.0.0.1/keyval.toml").replace("1GiB", "2GiB");
    fs::write(desk.path("mesh/10.0.0.1/keyval.toml"), edited).unwrap();
    desk.refuses("--add fd00::4", "--zones");
    let before = files(&desk.path("mesh"));
    desk.init("--add [FD00::4] --zones x");

    let added = desk.settings("mesh/fd00::4");
    assert_eq!((added.memory.max, added.mesh.found, added.mesh.join.len()), (2 << 30, false, 4));
    assert_eq!(added.mesh.secret.0, desk.read("mesh/secret").trim());
    assert!(desk.is_certified("fd00::4", "fd00::4") && desk.is_certified("fd00::4", "lb.test"));
    assert!(!desk.is_certified("fd00::4", "10.0.0.1"));
    assert!(before.iter().all(|(path, content)| fs::read(path).unwrap() == *content));
}

#[test]
fn a_replacement_inherits_the_zone_and_one_remaining_host_can_found_the_mesh() {
    let desk = Desk::new();
    let (first, _) = desk.init(&format!("--hosts {HOSTS} --zones x,y,z"));
    assert_eq!(desk.init("--commands").0, first);
    desk.init("--replace 10.0.0.1=10.0.0.4");
    let hosts = ["10.0.0.2", "10.0.0.3", "10.0.0.4"];
    let settings = hosts.map(|host| desk.settings(&format!("mesh/{host}")));
    assert!(settings.iter().all(|it| it.mesh.join == hosts.map(|host| format!("{host}:16234"))));
    assert_eq!(
        settings.each_ref().map(|it| (it.mesh.found, it.node.zone.as_str())),
        [(true, "y"), (false, "z"), (false, "x")]
    );
    assert!(!desk.init("--commands").0.contains("10.0.0.1"));
}

#[test]
fn a_renewal_replaces_only_the_certificates_and_keeps_their_names() {
    let desk = Desk::new();
    desk.init(&format!("--hosts {HOSTS} --alias 10.0.0.3=three.test"));
    let before = files(&desk.path("mesh"));
    desk.init("--renew --alias lb.test");
    let after = files(&desk.path("mesh"));
    assert!(before.keys().eq(after.keys()));
    for (path, content) in before {
        assert_eq!(after[&path] != content, path.ends_with("node.crt"), "{path:?}");
    }
    assert!(["three.test", "lb.test", "localhost"].iter().all(|name| desk.is_certified("10.0.0.3", name)));
}

#[test]
fn bad_input_is_refused_and_no_secret_is_overwritten() {
    let desk = Desk::new();
    for (line, reason) in [
        ("--hosts 10.0.0.1,10.0.0.1", "twice"),
        ("--hosts ../a", "host name"),
        ("--hosts a;b", "host name"),
        ("--hosts=-oProxyCommand", "host name"),
        ("--hosts secret", "one of the mesh's files"),
        ("--hosts 10.0.0.1 --zones x,y", "one zone for each"),
        ("--hosts 10.0.0.1 --zones x/y", "node.zone"),
        ("--hosts 10.0.0.1 --alias 10.0.0.2=b", "not one of the hosts"),
        ("--hosts 10.0.0.1 --memory lots", "memory.max"),
        ("--hosts 10.0.0.1 --backup here", "absolute path"),
        ("--hosts 10.0.0.1 --webhook pager", "alerts.webhook"),
        ("--hosts 10.0.0.1 --set mesh.found=true", "cannot be chosen"),
        ("--hosts 10.0.0.1 --set memory.most=1", "not a setting"),
        ("--hosts 10.0.0.1 --acl missing.acl", "missing.acl"),
        ("--hosts localhost,10.0.0.2", "cannot reach localhost"),
        ("--hosts 10.0.0.1,::1", "cannot reach ::1"),
        ("--hosts 10.0.0.1 --backup /home/ann/backups", "does not see the host's /home"),
        ("--hosts 10.0.0.1 --set node.data_dir=/var/tmp/data", "does not see the host's /var/tmp"),
        ("--hosts 10.0.0.1 --backup /var/backups/keyval/../../../tmp", "without `..`"),
        ("--renew", "mesh"),
    ] {
        desk.refuses(line, reason);
    }
    desk.init("--hosts 10.0.0.1");
    desk.refuses("--hosts 10.0.0.2", "already has");
    desk.refuses("--add 10.0.0.2,10.0.0.1", "exists already");
    desk.refuses("--add 127.0.0.1", "cannot reach");
    desk.refuses("--remove 10.0.0.1", "only host");
    desk.refuses("--replace 10.0.0.2=10.0.0.3", "no folder for 10.0.0.2");
    desk.refuses("--retire 10.0.0.1", "begin with --remove");

    let other = Desk::new();
    other.init("--hosts 10.0.0.1");
    fs::copy(other.path("mesh/ca.key"), desk.path("mesh/ca.key")).unwrap();
    desk.refuses("--renew", "is ca.key the key of ca.crt");
    desk.refuses("--add 10.0.0.2", "is ca.key the key of ca.crt");
}

#[test]
fn a_redis_conf_gives_its_password_limits_and_users_but_no_user_stays_open() {
    let desk = Desk::new();
    let conf = "bind 127.0.0.1\nport 6379\ndir /var/lib/redis\nrequirepass \"old one\"\nmaxmemory 2gb\n\
                maxmemory-policy allkeys-lru\naclfile /nowhere/users.acl\n";
    fs::write(desk.path("redis.conf"), conf).unwrap();
    let users =
        "user default on nopass ~* &* +@all\r\nuser shop on >pw ~shop:* +@all\r\nuser probe on nopass +ping\r\n";
    fs::write(desk.path("users.acl"), users).unwrap();
    desk.refuses(&format!("--hosts {HOSTS} --from-redis redis.conf"), "--acl");
    let (commands, warnings) = desk.init(&format!("--hosts {HOSTS} --from-redis redis.conf --acl users.acl"));
    assert!(commands.contains("KEYVAL_USER=keyval-admin"), "{commands}");
    assert!(warnings.contains("maxmemory-policy allkeys-lru") && warnings.contains("probe"), "{warnings}");

    let settings = desk.settings("mesh/10.0.0.1");
    assert_eq!((settings.client.password.0.as_str(), settings.memory.max), ("old one", 2 << 30));
    assert_eq!(settings.client.listen.to_string(), "[::]:6234");
    assert_eq!(settings.node.data_dir, Path::new("/var/lib/keyval"));
    assert!(!desk.read("mesh/10.0.0.1/keyval.toml").contains("old one"));
    let users = fs::read_to_string(&settings.acl.file).unwrap();
    let names: Vec<&str> = users.lines().map(|line| line.split(' ').nth(1).unwrap()).collect();
    assert_eq!(names, ["default", "probe", "shop", "keyval-admin"]);
    assert!(!users.contains("nopass"), "{users}");
}
