//! The subcommands that need no mesh: the version, shell completions, manual pages, `config from-redis` and `init`.

mod init;
mod tutorial;

use std::fs;
use std::process::{Command, Output};

use keyval_types::FeatureLevel;

fn keyval(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_keyval")).args(arguments).output().unwrap()
}

fn stdout_of(arguments: &[&str]) -> String {
    let output = keyval(arguments);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn the_version_names_the_release_and_the_feature_level() {
    let expected = format!("keyval {} (feature level {})\n", env!("CARGO_PKG_VERSION"), FeatureLevel::HIGHEST);
    assert_eq!(stdout_of(&["--version"]), expected);
}

#[test]
fn each_shell_gets_a_script_that_knows_nested_subcommands() {
    for (shell, mark) in [("bash", "complete -F"), ("zsh", "#compdef keyval"), ("fish", "complete -c keyval")] {
        let script = stdout_of(&["completions", shell]);
        assert!(script.contains(mark) && script.contains("step-down"), "{shell}");
    }
    assert_eq!(keyval(&["completions", "csh"]).status.code(), Some(2));
}

#[test]
fn bash_completes_the_option_of_a_subcommand() {
    let complete = r#"eval "$("$0" completions bash)"; COMP_WORDS=(keyval node --che); COMP_CWORD=2
        _keyval keyval --che node; echo "${COMPREPLY[@]}""#;
    let output = Command::new("bash").args(["-c", complete, env!("CARGO_BIN_EXE_keyval")]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "--check\n");
}

#[test]
fn man_writes_a_page_for_each_subcommand_into_a_new_directory() {
    let directory = tempfile::tempdir().unwrap();
    let pages = directory.path().join("man/man1");
    stdout_of(&["man", pages.to_str().unwrap()]);
    for page in ["keyval", "keyval-node", "keyval-ctl-step-down"] {
        let text = fs::read_to_string(pages.join(format!("{page}.1"))).unwrap();
        assert!(text.contains(&format!(".TH {page} 1")), "{text}");
    }
}

#[test]
fn man_names_a_directory_that_it_cannot_write() {
    let output = keyval(&["man", "/dev/null/man"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(
        String::from_utf8_lossy(&output.stderr).starts_with("keyval: cannot write manual pages to /dev/null/man: ")
    );
}

#[test]
fn a_redis_conf_on_standard_input_becomes_settings_that_a_node_accepts() {
    let directory = tempfile::tempdir().unwrap();
    let [conf, toml] = ["redis.conf", "keyval.toml"].map(|name| directory.path().join(name));
    fs::write(&conf, "port 6400\nmaxmemory 2gb\nloadmodule search.so\n").unwrap();
    let refusal = keyval(&["node", "--check", "--config", conf.to_str().unwrap()]);
    assert!(String::from_utf8_lossy(&refusal.stderr).contains("keyval config from-redis"));

    let mut convert = Command::new(env!("CARGO_BIN_EXE_keyval"));
    let output = convert.args(["config", "from-redis", "-"]).stdin(fs::File::open(&conf).unwrap()).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).starts_with("keyval: warning: loadmodule (standard input:3): "));
    fs::write(&toml, output.stdout).unwrap();
    let settings = stdout_of(&["node", "--check", "--config", toml.to_str().unwrap()]);
    assert!(settings.contains("memory.max = \"2GiB\"") && settings.contains("client.listen = \"[::]:6400\""));
}

/// The settings and the warnings for files with these texts. `DIR` stands for their directory, which also has `users.acl`.
fn convert(texts: &[&str], users: &str) -> (String, String) {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().to_str().unwrap();
    fs::write(format!("{root}/users.acl"), users).unwrap();
    let paths: Vec<_> = (0..texts.len()).map(|index| format!("{root}/{index}.conf")).collect();
    paths.iter().zip(texts).for_each(|(path, text)| fs::write(path, text.replace("DIR", root)).unwrap());
    let output = keyval(&[vec!["config", "from-redis"], paths.iter().map(String::as_str).collect()].concat());
    assert!(output.status.success(), "{output:?}");
    (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap())
}

#[test]
fn discovery_is_opened_with_a_warning_and_only_for_a_sentinel_on_all_interfaces() {
    for (bind, is_open) in [("", true), ("bind * -::*", true), ("bind 0.0.0.0", true), ("bind 127.0.0.1 -::1", false)] {
        let (toml, warnings) = convert(&["requirepass p", &format!("{bind}\nsentinel monitor a 127.0.0.1 6379 2")], "");
        assert_eq!(
            [toml.contains("open_discovery = true"), warnings.contains("open_discovery is on")],
            [is_open; 2],
            "{bind}"
        );
    }
}

#[test]
fn converted_users_keep_the_channels_that_acl_pubsub_default_gave_them() {
    let users = "user a on nopass\nuser b reset on\nuser c resetchannels &news\nuser d on (~k +get)\n";
    for source in [users, "aclfile DIR/users.acl"] {
        let (toml, _) = convert(&[&format!("acl-pubsub-default allchannels\n{source}")], users);
        let lines = toml.lines().filter(|line| line.starts_with("#acl "));
        assert_eq!(Vec::from_iter(lines.map(|line| line.matches("&*").count())), [1, 1, 0, 2], "{toml}");
    }
    assert!(!convert(&[users], "").0.contains("&*"));
}

#[test]
fn only_the_json_log_format_is_converted() {
    assert!(convert(&["log-format JSON"], "").0.contains("format = \"json\""));
    assert!(!convert(&["log-format logfmt"], "").0.contains("format = "));
}
