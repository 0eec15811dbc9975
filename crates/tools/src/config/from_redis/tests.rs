//! Conversions, checked by loading their output as a node would.

use std::fs;
use std::time::Duration;

use keyval_dispatch::acl::find_name;
use keyval_settings::{ArchiveMode, Settings, Sources};
use keyval_types::Eviction;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use tempfile::TempDir;

use super::report::ACL_PREFIX;
use super::{convert, syntax};

const TLS: &str = "dir /data\ntls-port 6380\ntls-cert-file a.crt\ntls-key-file /a.key\n";

struct Converted {
    settings: Settings,
    toml: String,
    warnings: String,
}

impl Converted {
    fn acl_file(&self) -> String {
        self.toml.lines().filter_map(|line| line.strip_prefix(ACL_PREFIX)).flat_map(|line| [line, "\n"]).collect()
    }
}

/// Writes the files, with `DIR` replaced by their folder, and converts the first `count` of them.
fn convert_files(files: &[(&str, &str)], count: usize) -> Result<Converted, String> {
    let folder = TempDir::new().unwrap();
    let root = folder.path().to_str().unwrap();
    for (name, text) in files {
        fs::create_dir_all(folder.path().join(name).parent().unwrap()).unwrap();
        fs::write(folder.path().join(name), text.replace("DIR", root)).unwrap();
    }
    let paths: Vec<_> = files[..count].iter().map(|(name, _)| folder.path().join(name)).collect();
    let report = convert(&paths).map_err(|error| error.replace(&format!("{root}/"), ""))?;
    let (toml, file) = (report.to_string(), folder.path().join("keyval.toml"));
    fs::write(&file, &toml).unwrap();
    let sources = Sources { file: Some(file), environment: Some(Vec::new()), flags: Vec::new() };
    let settings = Settings::load(&sources).unwrap_or_else(|error| panic!("{error}\n{toml}"));
    Ok(Converted { settings, toml, warnings: report.warnings().collect::<Vec<_>>().join("\n") })
}

fn converted(text: &str) -> Converted {
    convert_files(&[("redis.conf", text)], 1).unwrap()
}

fn error(files: &[(&str, &str)]) -> String {
    convert_files(files, 1).err().expect("an error")
}

#[test]
fn values_are_read_as_redis_reads_them() {
    let text = "\u{feff}  # it's a comment\r\nMaxMemory 1gb\r\nmaxmemory 5000K\r\nmaxmemory-policy ALLKEYS-LFU\r\n\
                \tclient-query-buffer-limit '2048kb'\r\nrequirepass \"a b\\x41\\n\\\"#\"\r\ntimeout 30\r\n\
                maxmemory-clients 50%\r\nmin-slaves-to-write 2\r\nloglevel WARNING\r\nmaxclients 7\r\n\
                client-output-buffer-limit normal 8mb 0 0 pubsub 1mb 0 0";
    let Settings { memory, client, replication, log, .. } = converted(text).settings;
    assert_eq!((memory.max, memory.policy.name()), (5_000_000, "allkeys-lfu"));
    assert_eq!((client.query_limit, client.memory_limit, client.output_limit), (2 << 20, 2_500_000, 8 << 20));
    assert_eq!((client.password.0.as_str(), client.idle_timeout), ("a bA\n\"#", Some(Duration::from_secs(30))));
    assert_eq!((replication.min_copies, replication.factor, log.level.as_str(), client.max_clients), (3, 3, "warn", 7));
}

#[test]
fn what_is_not_set_has_the_default_of_redis_but_an_empty_file_is_refused() {
    assert_eq!(error(&[("redis.conf", "# nothing\n")]), "redis.conf: has no directives");
    let Converted { settings, warnings, toml } = converted("daemonize no");
    assert_eq!(settings.client.listen.to_string(), "[::]:6379");
    assert_eq!(settings.client.protected, keyval_settings::ProtectedMode::Loopback);
    assert!(!settings.databases.pin_zero && warnings.is_empty());
    assert!(toml.contains("spread = \"never\""), "{toml}");
    assert_eq!(settings.memory.policy, Eviction::No);
}

#[test]
fn the_thresholds_of_the_logs_keep_their_units_and_their_off_values() {
    let text = "slowlog-log-slower-than 1\ncommandlog-execution-slower-than 2500\nslowlog-max-len 9\n\
                commandlog-reply-larger-than -1\nlatency-monitor-threshold 100\nlatency-tracking-info-percentiles 50 99";
    let Settings { commandlog, latency, .. } = converted(text).settings;
    assert_eq!((commandlog.slower_than, commandlog.slow_max_len), (Some(Duration::from_micros(2500)), 9));
    assert_eq!((commandlog.large_reply_max_len, latency.monitor_threshold), (0, Some(Duration::from_millis(100))));
    let off = converted("slowlog-log-slower-than -1\nlatency-monitor-threshold 0").settings;
    assert_eq!((off.commandlog.slower_than, off.latency.monitor_threshold), (None, None));
}

#[test]
fn persistence_is_never_weaker_than_it_was() {
    for (text, mode) in [
        ("appendonly no", ArchiveMode::Behind),
        ("save 60 1\nsave \"\"", ArchiveMode::Off),
        ("save ''\nsave \"60 1\"", ArchiveMode::Behind),
        ("save ''\nappendonly yes", ArchiveMode::Behind),
        ("appendfsync always", ArchiveMode::Behind),
        ("appendfsync always\nappendonly YES", ArchiveMode::Through),
    ] {
        assert_eq!(converted(text).settings.archive.mode, mode, "{text}");
    }
}

#[test]
fn only_the_port_of_redis_is_reachable_from_other_hosts() {
    for (text, listen, is_flagged) in [
        ("bind 127.0.0.1 -::1\nport 7234", "127.0.0.1:7234", false),
        ("bind * -::*", "[::]:6379", false),
        ("bind 0.0.0.0", "0.0.0.0:6379", false),
        ("bind ::", "[::]:6379", true),
        ("bind 127.0.0.1 10.0.0.7", "10.0.0.7:6379", true),
        ("bind \"\"", "127.0.0.1:6379", true),
    ] {
        let Converted { settings, warnings, .. } = converted(text);
        assert_eq!((settings.client.listen.to_string().as_str(), !warnings.is_empty()), (listen, is_flagged), "{text}");
        assert!(
            [settings.cluster.listen, settings.console.listen, settings.peer.listen]
                .iter()
                .all(|port| port.ip().is_loopback())
        );
    }
    let cluster =
        converted("cluster-enabled yes\nport 7000\ncluster-announce-ip ::7\ncluster-announce-port 1").settings;
    assert_eq!((cluster.cluster.listen.port(), cluster.cluster.announce.as_str()), (7000, "[::7]:1"));
    assert!(cluster.client.listen.ip().is_loopback() && !cluster.databases.pin_zero);
    assert!(!converted("cluster-enabled yes").toml.contains("spread ="));
}

#[test]
fn port_0_leaves_only_the_socket_and_the_tls_port_to_clients() {
    let closed = |toml: &str| {
        ["client", "cluster"].map(|section| {
            let rest = toml.split_once(&format!("\n[{section}]\n")).expect("the section").1;
            rest.lines().find(|line| line.starts_with("listen = ")) == Some("listen = \"off\"")
        })
    };
    for text in ["port 0\nunixsocket /a.sock", "port 0\nunixsocket /a.sock\ncluster-enabled yes"] {
        let Converted { settings, toml, .. } = converted(text);
        assert_eq!(closed(&toml), [true, true], "{toml}");
        assert!(toml.contains("\napi = false\n") && settings.mesh.secret.is_set(), "{toml}");
    }
    let tls = format!("{TLS}port 0\ntls-auth-clients no\n");
    assert_eq!(closed(&converted(&tls).toml), [false, true]);
    assert_eq!(closed(&converted(&format!("{tls}unixsocket /a.sock")).toml), [false, true]);
    let Converted { settings, toml, .. } = converted(&format!("{tls}cluster-enabled yes"));
    assert_eq!((closed(&toml), settings.cluster.listen.port()), ([true, false], 6380));
    assert!(toml.contains("\nsocket = \"/data/keyval-data/keyval.sock\"\n"), "{toml}");
    assert!(error(&[("redis.conf", "port 0")]).starts_with("redis.conf:1: port: 0 needs unixsocket or tls-port"));
}

#[test]
fn a_tls_port_requires_tls_and_by_default_a_client_certificate() {
    let Converted { settings, warnings, .. } = converted(&format!("{TLS}port 0\ntls-ca-cert-file ca.crt"));
    assert_eq!((settings.client.listen.port(), settings.tls.cert), (6380, Some("/data/a.crt".into())));
    assert!(settings.tls.require_client_cert && warnings.is_empty());
    let both = converted(&format!("{TLS}tls-auth-clients no"));
    assert!(!both.settings.tls.require_client_cert && both.warnings.contains("plain connections, on port 6379"));
    assert!(error(&[("redis.conf", TLS)]).starts_with("redis.conf:2: tls-port: client certificates are required"));
}

#[test]
fn users_and_renamed_commands_become_an_acl_file_without_passwords() {
    let result = converted("requirepass p1\nrename-command FLUSHALL \"\"\nuser app on >p2 ~a:* +@all (~b:* +@all)");
    let users = keyval_acl::file::parse("users.acl", result.acl_file().as_bytes(), &find_name).unwrap();
    for (name, password) in [("default", "p1"), ("app", "p2")] {
        let user = &users[name.as_bytes()];
        assert!(user.accepts(&keyval_acl::PasswordHash::of(password.as_bytes())) && !user.is_nopass());
        assert!(
            user.selectors().all(|it| !it.allows_command("flushall", &[], None) && it.allows_command("get", &[], None))
        );
        assert!(!result.acl_file().contains(password));
    }
    assert!(result.settings.acl.file == "users.acl" && result.settings.mesh.secret.is_set());
    assert!(result.warnings.contains("rename-command"));
}

#[test]
fn an_acl_file_is_kept_unless_commands_are_renamed() {
    let users = ("old.acl", "user default off\nuser app on nopass +@all\n");
    let kept = convert_files(&[("redis.conf", "aclfile DIR/old.acl"), users], 1).unwrap();
    assert!(kept.settings.acl.file.ends_with("/old.acl") && kept.warnings.is_empty());
    let merged = convert_files(&[("redis.conf", "dir DIR\naclfile old.acl\nrename-command keys k"), users], 1).unwrap();
    assert_eq!(merged.acl_file().matches(" -keys\n").count(), 2);
    assert_eq!(converted("user default on nopass ~* &* +@all").settings.acl.file, "");
}

#[test]
fn what_could_surprise_is_flagged_without_its_value() {
    for name in ["requirepas", "slaveof", "loadmodule", "unixsocketgroup"] {
        let result = converted(&format!("{name} hunter2"));
        assert!(result.warnings.starts_with(name) && !result.toml.contains("hunter2"), "{name}");
    }
    assert!(converted("notify-keyspace-events Ex").warnings.contains("CONFIG SET notify-keyspace-events xE"));
    let quiet =
        converted("daemonize yes\nprimaryauth hunter2\nhash-max-ziplist-entries 5\nlogfile x\nreplicaof no one");
    assert!(quiet.warnings.is_empty() && quiet.toml.contains("# --- No equivalent ---\n#\n# logfile ("));
}

#[test]
fn a_unix_socket_keeps_its_path_and_permissions() {
    let Converted { toml, warnings, .. } = converted("dir /data\nunixsocket redis.sock\nunixsocketperm 0770");
    assert!(
        toml.contains("\nsocket = \"/data/redis.sock\"\n") && toml.contains("\nsocket_permissions = 770\n"),
        "{toml}"
    );
    assert!(!warnings.contains("unixsocket"), "{warnings}");
    assert!(converted("unixsocket /a.sock\nunixsocketperm 0").toml.contains("\nsocket_permissions = 600\n"));
    assert!(!converted("unixsocketperm 777").toml.contains("socket_permissions"));
    assert!(error(&[("redis.conf", "unixsocket /a.sock\nunixsocketperm 999")]).contains("octal"));
}

#[test]
fn includes_are_read_in_place_and_in_order() {
    let files = [
        ("redis.conf", "port 1\ninclude DIR/*.d/*.conf\ninclude last.conf\ninclude none/*\nmaxclients 3"),
        ("conf.d/b.conf", "port 3\nmaxclients 2"),
        ("conf.d/a.conf", "port 2"),
        ("conf.d/.hidden.conf", "'"),
        ("last.conf", "timeout 9"),
    ];
    let Converted { settings: Settings { client, .. }, warnings, .. } = convert_files(&files, 1).unwrap();
    assert_eq!((client.listen.port(), client.max_clients, client.idle_timeout), (3, 3, Some(Duration::from_secs(9))));
    assert!(warnings.contains("redis.conf:4): No file matches"));
}

#[test]
fn endless_includes_are_refused() {
    assert_eq!(error(&[("a", "include b"), ("b", "\ninclude a")]), "b:2: include: a includes itself");
    let chain = |copies: usize, length: usize| {
        let texts: Vec<_> = (0..=length).map(|it| (it.to_string(), format!("include {}\n", it + 1))).collect();
        let texts: Vec<_> = texts.iter().map(|(name, text)| (name, text.repeat(copies))).collect();
        let mut files: Vec<_> = texts.iter().map(|(name, text)| (name.as_str(), text.as_str())).collect();
        files[length].1 = "";
        error(&files)
    };
    assert!(chain(1, 20).ends_with("nested more than 16 deep"));
    assert!(chain(10, 10).ends_with("limited to 4 MiB in 1000 files"));
}

#[test]
fn an_error_names_the_file_and_line_but_no_value() {
    for (line, why) in [
        ("requirepass \"hunter2", "unbalanced quotes"),
        ("requirepass 'hunter2'x", "a closing quote must be followed by a space"),
        ("requirepass hunter2 # old", "a comment needs a line of its own"),
        ("requirepass = hunter2", "has no `=`"),
        ("requirepass \"\\xff\"", "not valid UTF-8"),
        ("user a on hunter2", "Syntax error"),
        ("maxmemory 1.5gb", "expected a whole number of bytes"),
        ("maxmemory-policy hunter2", "expected one of"),
        ("port 70000", "expected a port"),
        ("bind example.org", "expected IP addresses"),
        ("protected-mode true", "expected one of yes, no"),
        ("include absent.conf", "no such file"),
        ("[client]", "expected a Redis directive"),
    ] {
        let error = error(&[("redis.conf", &format!("# comment\n{line}"))]);
        assert!(error.starts_with("redis.conf:2: ") && error.contains(why) && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn a_sentinel_conf_gives_the_names_and_opens_discovery_only_if_it_was_open() {
    let monitors = "port 26379\nsentinel monitor a 10.0.0.1 6379 2\nSENTINEL MONITOR b 10.0.0.2 6379 2\n";
    for (login, is_open) in [("", true), ("requirepass other", false)] {
        let files = [("redis.conf", "requirepass secret"), ("sentinel.conf", &format!("{monitors}{login}"))];
        let Settings { sentinel, client, .. } = convert_files(&files, 2).unwrap().settings;
        assert_eq!((sentinel.names.join(" ").as_str(), sentinel.open_discovery), ("a b", is_open));
        assert_eq!((client.listen.port(), client.password.0.as_str()), (6379, "secret"));
    }
}

fn quoted(argument: &[u8]) -> String {
    format!("\"{}\"", argument.escape_ascii())
}

fn any_line() -> impl Strategy<Value = String> {
    let names = "bind port tls-port tls-cert-file tls-auth-clients requirepass user rename-command maxmemory save dir \
                 maxmemory-clients client-output-buffer-limit cluster-enabled min-replicas-to-write timeout sentinel other";
    let value = "0|1|16234|4294967295|yes|no|\"\"|\\*|::1|get|on|50%|99999999999gb|monitor|normal|[ -~]{1,6}";
    (prop::sample::select(names.split(' ').collect::<Vec<_>>()), prop::collection::vec(value, 1..3))
        .prop_map(|(name, values)| format!("{name} {}", values.join(" ")))
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn quoted_arguments_are_read_back(arguments in prop::collection::vec(any::<Vec<u8>>(), 0..5)) {
        let line = arguments.iter().map(|argument| quoted(argument)).collect::<Vec<_>>().join(" \t");
        prop_assert_eq!(syntax::split(line.as_bytes()), Ok(arguments));
    }

    #[test]
    fn any_password_reaches_the_node_unchanged(password in "(?s).{1,12}|[0-9]{1,4}|true") {
        let result = converted(&format!("requirepass {}", quoted(password.as_bytes())));
        prop_assert_eq!(result.settings.client.password.0, password);
    }

    #[test]
    fn any_file_gives_valid_settings_or_an_error_with_its_line(lines in prop::collection::vec(any_line(), 1..3)) {
        match convert_files(&[("redis.conf", &lines.join("\n"))], 1) {
            Ok(result) => prop_assert!(result.settings.peer.listen.ip().is_loopback()),
            Err(error) => prop_assert!(error.starts_with("redis.conf:"), "{}", error),
        }
    }
}

#[test]
fn the_time_limit_of_scripts_is_only_ever_raised() {
    assert!(converted("lua-time-limit 60000").toml.contains("time_limit = \"60000ms\""));
    assert!(converted("busy-reply-threshold 0").toml.contains("time_limit = \"0s\""));
    assert!(!converted("lua-time-limit 100").toml.contains("[scripts]"));
}

#[test]
fn the_node_calls_itself_redis_unless_the_file_says_otherwise() {
    assert!(converted("port 6379").toml.contains("\nextended_redis_compatibility = true"));
    assert!(converted("extended-redis-compatibility no").toml.contains("\nextended_redis_compatibility = false"));
}
