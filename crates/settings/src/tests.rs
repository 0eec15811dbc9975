//! Tests of the precedence of sources and of the error messages.

use std::io::Write;
use std::time::Duration;

use keyval_messages::ownership::GiveUp;

use super::*;

mod container;
mod spellings;

const DEFAULTS: &str = include_str!("../../../config/default.toml");

fn file(text: &str) -> tempfile::NamedTempFile {
    let mut file = tempfile::Builder::new().suffix(".toml").tempfile().unwrap();
    file.write_all(text.as_bytes()).unwrap();
    file
}

fn pairs(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn load(text: &str, environment: &[(&str, &str)], flags: &[(&str, &str)]) -> Result<Settings, SettingsError> {
    let file = file(text);
    let sources =
        Sources { file: Some(file.path().to_owned()), environment: Some(pairs(environment)), flags: pairs(flags) };
    load_with_warnings(&sources, &mut Vec::new())
}

fn with(flags: &[(&str, &str)]) -> Result<Settings, SettingsError> {
    load_with_warnings(
        &Sources { environment: Some(Vec::new()), flags: pairs(flags), ..Sources::default() },
        &mut Vec::new(),
    )
}

/// The error message for these settings, which must be one line that names the keys.
fn error_message(flags: &[(&str, &str)]) -> String {
    let line = with(flags).expect_err("refused").to_string();
    for (key, _) in flags {
        assert!(line.contains(key), "{line:?} does not name {key}");
    }
    assert!(!line.contains('\n'), "{line:?}");
    line
}

#[test]
fn default_toml_matches_the_built_in_defaults() {
    assert_eq!(load(DEFAULTS, &[], &[]), Ok(Settings::default()));
    assert_eq!(load("", &[], &[]), Ok(Settings::default()));
}

#[test]
fn default_toml_explains_every_key() {
    let found = file::read(file(DEFAULTS).path()).unwrap();
    for key in keys() {
        assert!(found.contains_key(key.name), "{} is not in config/default.toml", key.name);
        let marked = match key.scope {
            Scope::Node => continue,
            Scope::Mesh => "(mesh)",
            Scope::Founding => "(founding)",
        };
        let last = key.name.rsplit('.').next().unwrap();
        let place = DEFAULTS.find(&format!("\n{last} =")).unwrap();
        let paragraph = DEFAULTS[..place].rsplit("\n\n").next().unwrap();
        assert!(paragraph.contains(marked), "{} belongs to the mesh; its explanation does not say so", key.name);
    }
    assert_eq!(found.len(), keys().len());
}

#[test]
fn shown_values_can_be_parsed_again() {
    let settings = Settings::default();
    for key in keys() {
        let mut again = Settings::default();
        (key.read)(&mut again, &(key.show)(&settings)).unwrap_or_else(|why| panic!("{}: {why}", key.name));
        assert_eq!(again, settings, "{}", key.name);
    }
}

#[test]
fn socket_permissions_are_octal_digits() {
    for text in ["660", "'660'", "'0660'"] {
        let settings = load(&format!("[client]\nsocket_permissions = {text}"), &[], &[]).unwrap();
        assert_eq!(settings.client.socket_permissions, SocketPermissions(0o660));
    }
    for text in ["0o660", "0o777", "1777", "'rw'", "0"] {
        assert!(load(&format!("[client]\nsocket_permissions = {text}"), &[], &[]).is_err(), "{text}");
    }
}

#[test]
fn later_sources_override_earlier_ones() {
    let text = "[node]\nname = 'file'\nzone = 'file'\nweight = 7\n";
    let environment = [("KEYVAL__NODE__ZONE", "env"), ("KEYVAL__NODE__NAME", "env"), ("OTHER__NODE__NAME", "x")];
    let settings = load(text, &environment, &[("node.name", "flag")]).unwrap();
    assert_eq!((settings.node.name.as_str(), settings.node.zone.as_str()), ("flag", "env"));
    assert_eq!(settings.node.weight, 7);
}

#[test]
fn top_level_keys_can_be_set_in_the_environment() {
    let settings = load("", &[("KEYVAL__FAILURE_TIMEOUT", "1s"), ("KEYVAL__CLOCK_DRIFT", "0.01")], &[]).unwrap();
    assert_eq!(settings.timing(), Timing { failure_timeout: Duration::from_secs(1), drift_ppm: 10_000 });
}

#[test]
fn lists_are_lists_in_files_and_separated_by_commas_elsewhere() {
    let wanted = vec!["a:1".to_owned(), "b:16234".to_owned()];
    assert_eq!(load("[mesh]\njoin = ['a:1', 'b']", &[], &[]).unwrap().mesh.join, wanted);
    assert_eq!(load("", &[("KEYVAL__MESH__JOIN", "a:1, b")], &[]).unwrap().mesh.join, wanted);
    assert_eq!(
        load("[mesh]\njoin = ['c']", &[("KEYVAL__MESH__JOIN", "")], &[]).unwrap().mesh.join,
        Vec::<String>::new()
    );
}

#[test]
fn values_accept_human_friendly_notation() {
    let settings = with(&[
        ("client.park", "1.5 s"),
        ("client.idle_timeout", "5min"),
        ("client.output_limit", "64MiB"),
        ("peer.listen", ":7"),
        ("node.workers", "3"),
        ("mesh.found", "yes"),
        ("replication.give_up", "2m"),
    ])
    .unwrap();
    assert_eq!(settings.client.park, Duration::from_millis(1500));
    assert_eq!(settings.client.idle_timeout, Some(Duration::from_secs(300)));
    assert_eq!(settings.client.output_limit, 64 << 20);
    assert_eq!(settings.peer.listen.to_string(), "0.0.0.0:7");
    assert_eq!(settings.workers(), 3);
    assert!(settings.mesh.found);
    assert_eq!(settings.replication.give_up, GiveUp::After(Duration::from_secs(120)));
}

#[test]
fn an_unknown_key_is_named_with_its_origin() {
    let line = load("[node]\nnme = 'x'", &[], &[]).unwrap_err().to_string();
    assert!(
        line.starts_with("node.nme (") && line.contains(".toml") && line.contains("did you mean node.name?"),
        "{line}"
    );
    let line = load("", &[("KEYVAL__PEER__LISTEN__PORT", "1")], &[]).unwrap_err().to_string();
    assert!(line.starts_with("peer.listen.port (the environment): "), "{line}");
    assert!(error_message(&[("nonsense", "1")]).contains("(flags)"));
    assert!(error_message(&[("node", "1")]).contains("unknown setting"));
}

#[test]
fn the_error_for_a_bad_value_says_what_is_expected() {
    for (key, value, wanted) in [
        ("failure_timeout", "500", "with a unit"),
        ("client.listen", "here", "expected an address"),
        ("node.role", "king", "drone, witness"),
        ("node.weight", "-1", "an integer"),
        ("mesh.found", "perhaps", "true or false"),
        ("mesh.join", "a:b", "host:port"),
        ("clock_drift", "much", "5%"),
        ("replication.give_up", "soon", "\"never\""),
        ("client.query_limit", "1 heap", "size in bytes"),
        ("log.format", "rhyme", "text, plain"),
    ] {
        let line = error_message(&[(key, value)]);
        assert!(line.contains(wanted), "{line}");
    }
    let line = load("[node]\nname = ['a', 'b']", &[], &[]).unwrap_err().to_string();
    assert!(line.contains("not a list"), "{line}");
}

#[test]
fn inconsistent_sets_are_refused_by_name() {
    for (flags, why) in [
        (&[("failure_timeout", "99ms")][..], "100ms"),
        (&[("clock_drift", "45%")], "lost heartbeats"),
        (&[("clock_drift", "38%")], "election"),
        (&[("clock_drift", "0")], "no two clocks"),
        (&[("node_expiry", "4s")], "replaced as a voter"),
        (&[("replication.min_copies", "3"), ("replication.factor", "2")], "from 1 to replication.factor"),
        (&[("replication.give_up", "1s")], "lease"),
        (&[("replication.factor", "0")], "1 to 9"),
        (&[("mesh.ranges", "1000")], "power of two"),
        (&[("mesh.ranges", "8")], "power of two"),
        (&[("client.listen", ":7234")], "the same port"),
        (&[("peer.listen", "127.0.0.1:8234")], "the same port"),
        (&[("peer.listen", ":0")], "needs a fixed port"),
        (&[("peer.announce", "0.0.0.0")], "others can reach"),
        (&[("node.role", "witness"), ("node.weight", "100")], "holds no data"),
        (&[("node.weight", "0")], "1 to 10000"),
        (&[("node.name", "two words")], "letters"),
        (&[("election.voters", "0")], "1 to 15"),
        (&[("node.workers", "0")], "auto"),
        (&[("groups.max_learned", "49")], "at most 48"),
        (&[("scripts.memory_limit", "1MiB")], "at least 16MiB"),
        (&[("scripts.time_limit", "1us")], "at least 1ms"),
    ] {
        let line = error_message(flags);
        assert!(line.contains(why), "{line}");
    }
    // Listeners on different addresses of a host may share a port number.
    with(&[("client.listen", "127.0.0.1:7"), ("cluster.listen", "127.0.0.2:7")]).unwrap();
}

#[test]
fn the_error_for_a_bad_file_names_it_without_quoting_it() {
    let missing = Sources { file: Some("/nowhere/keyval.toml".into()), ..Sources::default() };
    assert!(Settings::load(&missing).unwrap_err().to_string().starts_with("/nowhere/keyval.toml: "));
    let line = load("[client]\npassword = \"hunter2", &[], &[]).unwrap_err().to_string();
    assert!(line.contains("line 2") && !line.contains("hunter2") && !line.contains('\n'), "{line}");
}

#[test]
fn secrets_are_never_printed() {
    let settings = with(&[("client.password", "hunter2"), ("mesh.secret", "hunter3")]).unwrap();
    let printed = format!("{settings:?} {:?}", settings.entries());
    assert!(!printed.contains("hunter"), "{printed}");
    assert_eq!(settings.mesh.secret.bytes(), b"hunter3");
}

#[test]
fn a_witness_has_weight_zero() {
    let settings = with(&[("node.role", "witness"), ("node.name", "w")]).unwrap();
    let candidate = settings.candidate(NodeId(1), Incarnation(2));
    assert_eq!((candidate.weight, candidate.role, candidate.name.as_str()), (0, Role::Witness, "w"));
}

#[test]
fn an_unresponsive_replica_is_given_up_only_at_replication_factor_1() {
    let settings = Settings::default().mesh_settings();
    assert_eq!((settings.factor, settings.give_up_after()), (2, None));
    let alone = with(&[("replication.factor", "1")]).unwrap();
    assert_eq!(alone.mesh_settings().give_up_after(), Some(alone.timing().sole_lease()));
}

#[test]
fn mesh_settings_are_reported_as_they_were_set() {
    let founder = with(&[("replication.factor", "3"), ("failure_timeout", "800ms"), ("mesh.ranges", "64")]).unwrap();
    let told = Settings::mesh_entries(&founder.mesh_settings());
    let own = founder.entries();
    assert!(told.iter().all(|entry| own.contains(entry)), "{told:?}");
    assert!(told.contains(&("replication.factor", "3".into())) && !told.iter().any(|(key, _)| *key == "node.name"));
    // A joining node is warned only about differing values that it has set explicitly.
    let later = with(&[("replication.factor", "2"), ("replication.min_copies", "2")]).unwrap();
    let usual = Settings::default();
    let overruled = later.overridden_by_mesh(&founder.mesh_settings());
    assert_eq!(overruled, [("replication.min_copies", "2".to_owned(), usual.replication.min_copies.to_string())]);
    assert_eq!(usual.overridden_by_mesh(&founder.mesh_settings()), []);
}

#[test]
fn the_limits_of_scripts_come_from_every_source() {
    let settings = load("[scripts]\ntime_limit = 0", &[], &[("scripts.memory_limit", "1GiB")]).unwrap();
    assert_eq!(settings.scripts, ScriptSettings { time_limit: None, memory_limit: 1 << 30 });
    assert!(settings.entries().contains(&("scripts.time_limit", "0s".into())));
    for none in ["0s", "never"] {
        assert_eq!(with(&[("scripts.time_limit", none)]).unwrap().scripts.time_limit, None);
    }
}

#[test]
fn the_order_of_pipelines_is_strict_unless_another_is_named() {
    assert_eq!(Settings::default().client.ordering, Ordering::Strict);
    for (name, ordering) in [("causal", Ordering::Causal), ("strict", Ordering::Strict), ("slot", Ordering::Slot)] {
        assert_eq!(with(&[("client.ordering", name)]).unwrap().client.ordering, ordering);
    }
    assert!(with(&[("client.ordering", "random")]).is_err());
}

/// The fixtures are the files `config/default.toml` of the releases, without their comments.
#[test]
fn the_settings_file_of_every_release_loads() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fixtures/settings");
    let paths: Vec<_> = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(paths.len() >= 7);
    for path in paths {
        let sources = Sources { file: Some(path.clone()), environment: Some(Vec::new()), flags: Vec::new() };
        let mut warnings = Vec::new();
        let settings = load_with_warnings(&sources, &mut warnings).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!((settings.times, warnings), (Settings::default().times, Vec::new()), "{path:?}");
    }
}

#[test]
fn a_retired_value_is_ignored_with_a_warning() {
    let flags = pairs(&[("client.multi_key", "split")]);
    let mut warnings = Vec::new();
    let settings = load_with_warnings(&Sources { file: None, environment: Some(Vec::new()), flags }, &mut warnings);
    assert_eq!(settings.unwrap(), Settings::default());
    assert!(warnings[0].contains("client.multi_key") && warnings[0].contains("is ignored"), "{warnings:?}");
}
