//! S3 backups follow the AWS conventions.
//!
//! Every command runs with an empty environment, in which both S3 and the instance metadata service are the mock on loopback.

mod mock;

use std::fs;
use std::process::Command;
use std::time::Duration;

use self::mock::{Mock, Stage};
use crate::mesh::{Mesh, Plan, binary, until};
use crate::support::namespace::Namespace;

const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret")];
const ENDPOINTS: [&str; 3] = ["AWS_ENDPOINT_URL", "AWS_EC2_METADATA_SERVICE_ENDPOINT", "AWS_METADATA_ENDPOINT"];

struct Setup {
    mesh: Mesh,
    mock: Mock,
}

impl Setup {
    fn new() -> Self {
        let mesh = Mesh::of(Plan::of(1, 1).with("KEYVAL__MESH__RANGES", "16"));
        mesh.ask(0, &["SET", "color", "blue"]).expect("a reply");
        Self { mesh, mock: Mock::start() }
    }

    /// The error is the command's standard error.
    fn keyval(&self, arguments: &[&str], variables: &[(&str, &str)]) -> Result<(), String> {
        let output = Command::new(binary())
            .args(arguments)
            .args(["--at", &self.mesh.nodes[0].client])
            .env_clear()
            .envs(ENDPOINTS.map(|name| (name, &self.mock.url)))
            .envs(["HOME", "TMPDIR"].map(|name| (name, self.mesh.folder())))
            .envs(variables.iter().copied())
            .output()
            .expect("it starts");
        if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
    }

    fn back_up(&self, name: &str, variables: &[(&str, &str)]) -> Result<(), String> {
        self.keyval(&["ctl", "backup", &format!("s3://bucket/{name}")], variables)
    }

    fn restore(&self, name: &str) -> Result<(), String> {
        self.keyval(&["restore", "--over", &format!("s3://bucket/{name}")], &KEYS)
    }

    #[track_caller]
    fn assert_signed_with(&self, part: &str) {
        let authorization = self.mock.state().authorization.clone();
        assert!(authorization.contains(part), "{authorization}");
    }
}

#[track_caller]
fn assert_fails(outcome: Result<(), String>, why: &str) {
    assert!(outcome.as_ref().is_err_and(|error| error.contains(why)), "{outcome:?}");
}

#[test]
fn a_backup_outlasts_a_run_of_503s() {
    let setup = Setup::new();
    setup.mock.state().unavailable = 8;
    assert_eq!(setup.back_up("a", &KEYS), Ok(()));
    setup.mock.state().unavailable = 8;
    assert_fails(setup.back_up("b", &[KEYS[0], KEYS[1], ("AWS_MAX_ATTEMPTS", "2")]), "503");
}

#[test]
fn a_backup_needs_no_list_permission_and_never_replaces_another() {
    let setup = Setup::new();
    setup.mock.state().denies_list = true;
    assert_fails(setup.restore("a"), "no complete backup");
    assert_eq!((setup.back_up("a", &KEYS), setup.restore("a")), (Ok(()), Ok(())));
    let manifest = || setup.mock.state().objects["/bucket/a/manifest.json"].clone();
    let first = manifest();
    for denies_get in [false, true] {
        setup.mock.state().denies_get = denies_get;
        assert_fails(setup.back_up("a", &KEYS), "BackupExists");
        assert_eq!(manifest(), first);
    }
}

#[test]
fn object_names_are_as_typed_and_percent_encoded_backups_are_still_found() {
    let setup = Setup::new();
    assert_eq!((setup.back_up("~/ü", &KEYS), setup.restore("~/ü")), (Ok(()), Ok(())));
    let objects = std::mem::take(&mut setup.mock.state().objects);
    assert!(objects.contains_key("/bucket/~/%C3%BC/manifest.json"), "{:?}", objects.keys());

    // The names that version 0.1.0 gave the same backup.
    let encoded = objects.into_iter().map(|(path, object)| (path.replace("~/%C3%BC", "%257E/%25C3%25BC"), object));
    setup.mock.state().objects = encoded.collect();
    setup.mesh.ask(0, &["FLUSHALL"]).expect("a reply");
    assert_eq!(setup.restore("~/ü"), Ok(()));
    assert_eq!(setup.mesh.ask(0, &["GET", "color"]).expect("a reply").text().as_deref(), Some("blue"));
    assert_fails(setup.back_up("~/ü", &KEYS), "BackupExists");
}

#[test]
fn the_metadata_service_is_asked_for_another_store_only_on_request() {
    let setup = Setup::new();
    assert_fails(setup.back_up("a", &[]), "no credentials");
    assert_fails(setup.back_up("a", &[("AWS_EC2_METADATA_DISABLED", "true")]), "no credentials");
    assert_eq!(setup.mock.state().metadata_requests, 0);
    assert_eq!(setup.back_up("a", &[("AWS_EC2_METADATA_DISABLED", "false")]), Ok(()));
    setup.assert_signed_with("Credential=instance/");
}

#[test]
fn credentials_and_region_come_from_the_profile() {
    let setup = Setup::new();
    let folder = setup.mesh.folder().join(".aws");
    fs::create_dir(&folder).expect("a folder");
    let program = r#"echo '{"Version":1,"AccessKeyId":"printed","SecretAccessKey":"s"}'"#;
    let config = format!("[profile work]\nregion = eu-north-1\n[profile vault]\ncredential_process = {program}\n");
    fs::write(folder.join("config"), config).expect("written");
    fs::write(folder.join("credentials"), "[work]\naws_access_key_id = stored\naws_secret_access_key = s\n")
        .expect("written");
    assert_eq!(setup.back_up("a", &[("AWS_PROFILE", "work")]), Ok(()));
    setup.assert_signed_with("Credential=stored/");
    setup.assert_signed_with("/eu-north-1/s3/");
    assert_eq!(setup.back_up("b", &[("AWS_PROFILE", "vault")]), Ok(()));
    setup.assert_signed_with("Credential=printed/");
    assert_eq!(setup.mock.state().metadata_requests, 0);
}

/// Runs in a network namespace, so that a token which misses the mock can go nowhere.
#[test]
fn a_web_identity_token_goes_only_to_an_endpoint_that_the_user_named() {
    let Some(host) = Namespace::new() else { return };
    host.inside(|| {
        let setup = Setup::new();
        let url = setup.mock.url.as_str();
        let [token, config] = ["token", "config"].map(|name| setup.mesh.folder().join(name).display().to_string());
        fs::write(&token, "dummy").expect("written");
        let role = format!("role_arn = dummy\nweb_identity_token_file = {token}");
        let profiles = format!(
            "[profile shared]\n{role}\nendpoint_url = {url}\n[profile own]\n{role}\nendpoint_url = {url}\nservices = own\n\
             [services own]\nsts =\n  endpoint_url = {url}/of-profile\n"
        );
        fs::write(&config, profiles).expect("written");
        let identity = [("AWS_WEB_IDENTITY_TOKEN_FILE", token.as_str()), ("AWS_ROLE_ARN", "dummy")];
        let own_variable = format!("{url}/of-variable");
        let no_shared_variable = ("AWS_ENDPOINT_URL", "");
        let cases: [(&[(&str, &str)], &str); 5] = [
            (&identity, "/"),
            (&[identity[0], identity[1], ("AWS_ENDPOINT_URL_STS", &own_variable)], "/of-variable"),
            (&[("AWS_PROFILE", "shared"), no_shared_variable], "/"),
            (&[("AWS_PROFILE", "own"), no_shared_variable], "/of-profile"),
            (&[("AWS_PROFILE", "own")], "/"),
        ];
        let back_up = |name: &str, variables: &[(&str, &str)]| {
            setup.back_up(name, &[variables, &[("AWS_CONFIG_FILE", &config), ("AWS_MAX_ATTEMPTS", "1")]].concat())
        };
        for (index, (variables, path)) in cases.into_iter().enumerate() {
            assert_eq!(back_up(&index.to_string(), variables), Ok(()), "{variables:?}");
            setup.assert_signed_with("Credential=assumed/");
            let mut paths = std::mem::take(&mut setup.mock.state().sts_paths);
            paths.dedup();
            assert_eq!(paths, [path], "{variables:?}");
        }
        let only_s3 = [identity[0], identity[1], no_shared_variable, ("AWS_ENDPOINT_URL_S3", url)];
        assert_fails(back_up("last", &only_s3), "set AWS_ENDPOINT_URL_STS");
    });
}

#[test]
fn a_store_may_demand_checksums_lack_conditional_writes_and_hold_an_unreadable_manifest() {
    let setup = Setup::new();
    setup.mock.state().is_strict = true;
    // Without this permission, the manifest is written with a condition.
    setup.mock.state().denies_list = true;
    assert_eq!(setup.back_up("new", &KEYS), Ok(()));
    setup.mock.state().objects.insert("/bucket/old/manifest.json".into(), b"archived".into());
    assert_eq!(setup.keyval(&["ctl", "backup", "list", "s3://bucket"], &KEYS), Ok(()));
    assert_eq!(setup.keyval(&["restore", "--over", "--before", "now", "s3://bucket"], &KEYS), Ok(()));
    assert_fails(setup.keyval(&["ctl", "backup", "s3:/bucket/x"], &KEYS), "s3://BUCKET");
}

#[test]
fn a_backup_goes_without_checksums_where_a_store_refuses_them() {
    let setup = Setup::new();
    let refusals = [
        (Stage::All, 400),
        (Stage::All, 501),
        (Stage::SingleUploads, 403),
        (Stage::Parts, 400),
        (Stage::Completion, 400),
    ];
    for (index, refusal) in refusals.into_iter().enumerate() {
        let name = index.to_string();
        setup.mock.state().refuses_checksums = Some(refusal);
        setup.mock.state().refused = 0;
        // Without this permission, the manifest is written with a condition.
        setup.mock.state().denies_list = index % 2 == 0;
        assert_eq!((setup.back_up(&name, &KEYS), setup.restore(&name)), (Ok(()), Ok(())), "{refusal:?}");
        assert!(setup.mock.state().refused > 0, "{refusal:?}: a checksum is tried first");
    }
}

#[test]
fn scheduled_and_continuous_backups_go_without_checksums_where_a_store_refuses_them() {
    let start = |stage| {
        let mock = Mock::start();
        mock.state().refuses_checksums = Some((stage, 400));
        let settings = [
            ("KEYVAL__MESH__RANGES", "16"),
            ("KEYVAL__BACKUP__SCHEDULE", "3s"),
            ("KEYVAL__BACKUP__TARGET", "s3://bucket/mesh"),
            ("KEYVAL__BACKUP__CONTINUOUS", "true"),
            ("AWS_ENDPOINT_URL_S3", &mock.url),
        ];
        let variables = settings.into_iter().chain(KEYS).chain(ENDPOINTS.map(|name| (name, mock.url.as_str())));
        let mesh = Mesh::of(variables.fold(Plan::of(1, 1), |plan, (name, value)| plan.with(name, value)));
        Setup { mesh, mock }
    };
    for setup in [Stage::All, Stage::Completion].map(start) {
        for part in ["/manifest.json", "/keyval-log-"] {
            let is_stored = || setup.mock.state().objects.keys().any(|path| path.contains(part));
            until(&format!("the store has {part}"), Duration::from_secs(90), is_stored);
        }
        assert!(setup.mock.state().refused > 0, "a checksum is tried first");
    }
}

fn start_continuous() -> Setup {
    let mock = Mock::start();
    let backup = [("SCHEDULE", "@yearly"), ("TARGET", "s3://bucket"), ("CONTINUOUS", "true")];
    let mut plan = Plan::of(1, 1).with("KEYVAL__MESH__RANGES", "16");
    plan = backup.iter().fold(plan, |plan, (key, value)| plan.with(&format!("KEYVAL__BACKUP__{key}"), value));
    plan = ENDPOINTS.iter().fold(plan, |plan, name| plan.with(name, &mock.url));
    plan = KEYS.iter().fold(plan, |plan, (name, value)| plan.with(name, value));
    Setup { mesh: Mesh::of(plan), mock }
}

#[test]
fn a_node_that_resumes_a_long_log_lists_only_its_end() {
    const OLD_SEGMENTS: u64 = 5_000;
    let mut setup = start_continuous();
    let segments = |mock: &Mock| mock.state().objects.keys().filter(|path| path.ends_with(".log")).count();
    until("the log has begun", Duration::from_secs(60), || segments(&setup.mock) > 0);
    setup.mesh.kill(0);
    let first = setup.mock.state().objects.keys().find(|path| path.ends_with(".log")).cloned().expect("a segment");
    let (folder, name) = first.rsplit_once('/').expect("a path");
    let start_ms: u64 = name[..13].parse().expect("a time");
    for second in 1..=OLD_SEGMENTS {
        let path = format!("{folder}/{}-00000000.log", start_ms - second * 1_000);
        setup.mock.state().objects.insert(path, vec![0]);
    }
    let before = segments(&setup.mock);
    setup.mock.state().listed = 0;
    setup.mesh.restart(0);
    until("the log goes on", Duration::from_secs(60), || segments(&setup.mock) > before);
    let listed = setup.mock.state().listed;
    assert!((1..500).contains(&listed), "{listed} objects were listed");
}

#[test]
fn a_continuous_backup_uploads_each_byte_once_and_overwrites_nothing() {
    let setup = start_continuous();
    for key in ["first", "second", "third"] {
        setup.mesh.ask(0, &["SET", key, "1"]).expect("a reply");
        let has_key = |object: &Vec<u8>| object.windows(key.len()).any(|bytes| bytes == key.as_bytes());
        until("the bucket has the key", Duration::from_secs(60), || setup.mock.state().objects.values().any(has_key));
    }
    {
        let state = setup.mock.state();
        assert_eq!((state.overwrites, state.uploaded_bytes), (0, state.objects.values().map(Vec::len).sum()));
    }
    assert_eq!(
        setup.keyval(&["restore", "--over", "--to", "latest", "--match", "third", "s3://bucket"], &KEYS),
        Ok(())
    );
}
