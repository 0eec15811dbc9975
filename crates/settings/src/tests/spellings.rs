//! Settings as people type them and as Windows saves them give the same result as clean ones, or an error that names the cause.

use super::*;

fn shown(key: &str, value: &str) -> String {
    let settings = with(&[(key, value)]).unwrap_or_else(|error| panic!("{error}"));
    settings.entries().into_iter().find(|(name, _)| *name == key).unwrap().1
}

fn load_bytes(bytes: &[u8]) -> Result<Settings, SettingsError> {
    let file = file("");
    std::fs::write(file.path(), bytes).unwrap();
    load_with_warnings(
        &Sources { file: Some(file.path().into()), environment: Some(Vec::new()), flags: Vec::new() },
        &mut Vec::new(),
    )
}

fn from_environment(variables: &[(&str, &str)]) -> (Settings, Vec<String>) {
    let (sources, mut warnings) = (Sources { environment: Some(pairs(variables)), ..Sources::default() }, Vec::new());
    (load_with_warnings(&sources, &mut warnings).unwrap(), warnings)
}

#[test]
fn single_underscores_name_every_setting() {
    for key in keys() {
        let variable = format!("KEYVAL_{}", key.name.replace('.', "_").to_uppercase());
        let found = environment::read(Some(&pairs(&[(&variable, "x")])), &mut Vec::new()).unwrap();
        assert_eq!(found.keys().collect::<Vec<_>>(), [key.name]);
    }
    let (settings, warnings) = from_environment(&[("KEYVAL_MESH_SECRET", "s"), ("\u{feff}KEYVAL__MEMORY_MAX", "2Gi")]);
    assert_eq!((settings.mesh.secret.bytes(), settings.memory.max, warnings.len()), (&b"s"[..], 2 << 30, 0));
}

#[test]
fn injected_variables_are_ignored_silently() {
    let injected = [
        ("KEYVAL_PORT", "tcp://10.0.0.1:6234"),
        ("KEYVAL_SERVICE_HOST", "10.0.0.1"),
        ("KEYVAL_CLIENT_PORT", "tcp://10.0.0.1:6234"),
        ("KEYVAL_NODE_NAME", "/web/keyval-node"),
        ("KEYVAL_NAME", "/web/keyval"),
        ("KEYVAL_AT", "db"),
        ("KEYVAL_TEST_COMPRESS_ALL", "1"),
        ("KEYVAL_CONFIG", "my.toml"),
    ];
    assert_eq!(from_environment(&injected), (Settings::default(), Vec::new()));
}

#[test]
fn a_variable_without_effect_gets_a_warning() {
    let (settings, warnings) = from_environment(&[("KEYVAL_NODE_ZONE", "a"), ("KEYVAL__NODE__ZONE", "b")]);
    assert_eq!(settings.node.zone, "b");
    assert_eq!(warnings, ["KEYVAL_NODE_ZONE is ignored, because KEYVAL__NODE__ZONE is set"]);
    for (variable, meant) in
        [("KEYVAL_PASSWORD", "KEYVAL__CLIENT__PASSWORD"), ("KEYVAL_MAXMEMORY", "KEYVAL__MEMORY__MAX")]
    {
        assert!(from_environment(&[(variable, "1")]).1[0].contains(meant), "{variable}");
    }
}

#[test]
fn carriage_returns_and_quotes_change_only_passwords_and_secrets() {
    for key in keys().iter().filter(|key| !key.secret || key.name == "archive.url") {
        let default = (key.show)(&Settings::default());
        for written in [format!("{default}\r"), format!("\"{default}\"\r")] {
            assert_eq!(with(&[(key.name, &written)]), Ok(Settings::default()), "{}", key.name);
        }
    }
    let (settings, warnings) = from_environment(&[("KEYVAL__CLIENT__PASSWORD", " \"a\"\r")]);
    assert_eq!(settings.client.password.0, " \"a\"\r");
    assert!(warnings[0].contains("ends with a line break"), "{warnings:?}");
}

#[test]
fn sizes_are_read_as_redis_and_kubernetes_write_them() {
    for (text, bytes) in [
        ("3gb", 3 << 30),
        ("3 GB", 3 << 30),
        ("3g", 3_000_000_000),
        ("3G", 3_000_000_000),
        ("1.5Gi", 3 << 29),
        ("1.1k", 1100),
        ("100m", 100_000_000),
        ("2Ti", 2 << 40),
        ("1E", 1_000_000_000_000_000_000),
        ("129e6", 129_000_000),
        ("1_024kib", 1 << 20),
        ("0", 0),
    ] {
        assert_eq!(with(&[("placement.budget", text)]).unwrap().placement.budget, bytes, "{text}");
    }
    for text in ["1.5", "-1gb", "1,5gb", "0.0001k", "16Ei", "1e30", "gb", "inf", "1gbit", "1é"] {
        assert!(error_message(&[("placement.budget", text)]).contains("expected a size"), "{text}");
    }
}

#[test]
fn names_and_units_ignore_case() {
    for (key, text, expected) in [
        ("memory.policy", "Volatile_TTL", "volatile-ttl"),
        ("memory.compress", "Always", "always"),
        ("memory.compress", "false", "off"),
        ("memory.compress", "never", "off"),
        ("memory.compress", "on", "auto"),
        ("archive.mode", "THROUGH", "through"),
        ("node.workers", "Auto", "auto"),
        ("client.idle_timeout", "NEVER", "never"),
        ("replication.give_up", "Never", "never"),
        ("archive.window", "250MS", "250ms"),
        ("archive.window", "250 milliseconds", "250ms"),
        ("node_expiry", "2 Hours", "2h"),
    ] {
        assert_eq!(shown(key, text), expected);
    }
}

#[test]
fn a_capital_m_is_ambiguous() {
    for key in ["archive.window", "client.idle_timeout", "replication.give_up"] {
        let line = error_message(&[(key, "2M")]);
        assert!(line.contains("\"2m\"") && line.contains("\"2month\""), "{line}");
    }
    assert!(error_message(&[("node_expiry", "1h 30 M")]).contains("ambiguous"));
}

#[test]
fn log_levels_are_checked_and_include_those_of_redis() {
    for (text, expected) in [
        ("WARNING", "warn"),
        ("verbose", "debug"),
        ("nothing", "off"),
        ("", "info"),
        ("notice, keyval::actors = warning", "info,keyval::actors=warn"),
        ("warn,keyval", "warn,keyval"),
    ] {
        assert_eq!(shown("log.level", text), expected);
    }
    for text in ["loud", "info,dbug", "keyval=loud"] {
        assert!(error_message(&[("log.level", text)]).contains("unknown level"));
    }
}

#[test]
fn an_address_without_a_port_has_the_default_port() {
    for (key, text, expected) in [
        ("client.listen", "127.0.0.2", "127.0.0.2:6234"),
        ("cluster.listen", "localhost", "127.0.0.1:7234"),
        ("console.listen", "::1", "[::1]:8234"),
        ("peer.listen", "[::]", "[::]:16234"),
        ("client.listen", "7000", "[::]:7000"),
        ("client.listen", ":7000", "[::]:7000"),
        ("client.listen", "0.0.0.0:7000", "0.0.0.0:7000"),
        ("mesh.join", "a, ::1, [::2]", "a:16234,[::1]:16234,[::2]:16234"),
    ] {
        assert_eq!(shown(key, text), expected);
    }
}

#[test]
fn a_tilde_is_the_home_directory() {
    let expected = std::env::home_dir().unwrap().join("keyval/data");
    for text in ["~/keyval/data", "$HOME/keyval/data", "${HOME}/keyval/data"] {
        assert_eq!(with(&[("node.data_dir", text)]).unwrap().node.data_dir, expected);
    }
    assert!(error_message(&[("node.data_dir", "~bob/data")]).contains("full path"));
}

#[test]
fn a_directory_that_exists_under_the_literal_name_stays_in_use() {
    let folder = tempfile::tempdir().unwrap();
    let literal = folder.path().join("data\r");
    std::fs::create_dir(&literal).unwrap();
    assert_eq!(with(&[("node.data_dir", literal.to_str().unwrap())]).unwrap().node.data_dir, literal);
}

#[test]
fn an_unquoted_secret_must_be_a_plain_integer() {
    for value in ["77.10", "7e1", "0x77", "7_7", "+77", "true", "2077-01-01"] {
        for key in ["client.password", "mesh.secret"] {
            let error = load(&format!("{key} = {value}"), &[], &[]).unwrap_err();
            assert!(
                matches!(&error, SettingsError::BadValue { value, why, .. } if value == "(hidden)" && why.contains("quoted")),
                "{error}"
            );
        }
    }
    let settings = load("client.password = 123456789012345678901234567890\nnode.zone = 1.10", &[], &[]).unwrap();
    assert_eq!((&*settings.client.password.0, &*settings.node.zone), ("123456789012345678901234567890", "1.10"));
}

#[test]
fn a_file_may_be_saved_as_windows_saves_it() {
    let clean = load("[client]\npassword = 'pü'\n", &[], &[]).unwrap();
    let text = "\u{feff}[client]\r\npassword = 'pü'\r\n";
    let little: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let big: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
    for bytes in [text.as_bytes(), &little, &big, b"# caf\xe9\r[client]\rpassword = 'p\xc3\xbc'\r"] {
        assert_eq!(load_bytes(bytes).unwrap(), clean);
    }
    for (bytes, why) in [
        (&b"client.password = 'p\xfc'"[..], "save the file as UTF-8"),
        ("node.name = “a”".as_bytes(), "straight quotes"),
        (&vec![b' '; 2 << 20], "at most 1MiB"),
    ] {
        let line = load_bytes(bytes).unwrap_err().to_string();
        assert!(line.contains(why), "{line}");
    }
}

#[test]
fn a_redis_conf_is_recognized_and_translated() {
    let line = load("# cache\nbind 127.0.0.1\nrequirepass hunter2\ndaemonize no\n", &[], &[]).unwrap_err().to_string();
    for part in [
        "looks like a redis.conf",
        "bind is client.listen",
        "requirepass is client.password",
        "keyval config from-redis",
    ] {
        assert!(line.contains(part) && !line.contains("hunter2"), "{line}");
    }
    assert!(error_message(&[("maxmemory-policy", "allkeys-lru")]).contains("did you mean memory.policy?"));
}
