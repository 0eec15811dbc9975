//! The tarball, the .deb and `cargo install`, each used outside the checkout.

use std::env;
use std::fs::{self, File};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use keyval_client::Client;

use crate::support::{BINARY, Process, in_checkout, is_installed, run, take_turn, try_run, until};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// A value of `keyval local --port` for which the ports of three nodes are free.
fn free_port() -> u16 {
    let is_free = |port: &u16| {
        let mut ports = [0, 1000, 2000, 10_000].into_iter().flat_map(|offset| port + offset..port + offset + 3);
        ports.all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok())
    };
    (17_000..18_000).step_by(10).find(is_free).expect("free ports")
}

fn assert_local_mesh_serves(binary: &Path) {
    let (folder, port) = (tempfile::tempdir().unwrap(), free_port());
    let output = folder.path().join("output");
    let mut command = Command::new(binary);
    command.args(["local", "--port", &port.to_string()]).current_dir(&folder).env_clear();
    let mut local = Process::spawn(command.env("KEYVAL__MESH__RANGES", "16").stdout(File::create(&output).unwrap()));
    until("the mesh is ready", || {
        assert_eq!(local.exit_status(), None);
        fs::read_to_string(&output).unwrap().contains("mesh ready")
    });
    let connect = |port| Client::connect(&format!("127.0.0.1:{port}"), None, Duration::from_secs(30)).unwrap();
    connect(port).call(&["SET", "color", "blue"]).unwrap();
    assert_eq!(connect(port + 2).text(&["GET", "color"]).unwrap(), "blue");
    local.terminate();
    assert!(local.wait().success());
}

/// Checks what both packages have in common. `root` holds etc and lib, and `prefix` holds bin and share.
fn assert_installation(root: &Path, prefix: &Path, installed_as: &str) {
    for file in [
        "bash-completion/completions/keyval",
        "fish/vendor_completions.d/keyval.fish",
        "man/man1/keyval.1.gz",
        "man/man1/keyval-node.1.gz",
        "doc/keyval/default.toml",
    ] {
        assert_has_content(&prefix.join("share").join(file));
    }
    assert_has_manual(&prefix.join("share/doc/keyval"));
    let (binary, config) = (prefix.join("bin/keyval"), root.join("etc/keyval/keyval.toml"));
    assert_eq!(fs::metadata(&config).unwrap().permissions().mode() & 0o777, 0o640);
    // The check needs the state directory to be writable.
    let (relocated, root_text) = (root.join("relocated.toml"), root.to_str().unwrap());
    let text = fs::read_to_string(config).unwrap();
    fs::write(&relocated, text.replace("/var/lib/", &format!("{root_text}/var/lib/"))).unwrap();
    let settings = run(Command::new(&binary).args(["node", "--check", "--config"]).arg(relocated).env_clear());
    let settings = settings.replace(root_text, "");
    let listeners = settings.lines().filter(|line| line.contains(".listen = \"127.0.0.1:"));
    assert_eq!(listeners.count(), 4, "{settings}");
    assert!(settings.contains("node.drained_file = \"/var/lib/keyval/drained\""), "{settings}");
    let unit = fs::read_to_string(root.join("lib/systemd/system/keyval.service")).unwrap();
    assert!(unit.contains(&format!("\nExecStart={installed_as} node --config /etc/keyval/keyval.toml\n")), "{unit}");
    assert!(unit.contains("\nReadWritePaths=-/etc/keyval/acl\n"), "{unit}");
    assert_local_mesh_serves(&binary);
}

/// Messages and default.toml name pages by their paths in the checkout.
fn assert_has_manual(documents: &Path) {
    let pages =
        fs::read_dir(in_checkout("docs")).unwrap().map(|page| Path::new("docs").join(page.unwrap().file_name()));
    for page in pages.filter(|page| page.extension().is_some()).chain(["config/default.toml".into()]) {
        assert_has_content(&documents.join(page));
    }
}

fn assert_has_content(file: &Path) {
    assert!(fs::metadata(file).is_ok_and(|metadata| metadata.len() > 100), "{} is missing or empty", file.display());
}

fn check_tarball(tarball: &Path, folder: &Path) {
    run(Command::new("tar").arg("-xpf").arg(tarball).arg("--strip-components=1").current_dir(folder));
    for file in ["zsh/site-functions/_keyval", "doc/keyval/LICENSE"] {
        assert_has_content(&folder.join("share").join(file));
    }
    assert_has_content(&folder.join("share/doc/keyval").join("CHANGELOG.md"));
    assert_installation(folder, folder, "/usr/local/bin/keyval");
}

fn check_deb(deb: &Path, folder: &Path) {
    let control = |file: &str| run(Command::new("dpkg-deb").arg("--info").arg(deb).arg(file));
    let fields = control("control");
    assert!(
        fields.contains(&format!("\nVersion: {VERSION}\n")) && fields.contains("\nDepends: libc6 (>= "),
        "{fields}"
    );
    assert!(control("postinst").contains("/etc/keyval/acl"));
    assert_eq!(control("conffiles"), "/etc/keyval/keyval.toml\n");
    run(Command::new("dpkg-deb").arg("--extract").arg(deb).arg(folder));
    for file in ["zsh/vendor-completions/_keyval", "doc/keyval/copyright", "doc/keyval/changelog.gz"] {
        assert_has_content(&folder.join("usr/share").join(file));
    }
    assert_installation(folder, &folder.join("usr"), "/usr/bin/keyval");
}

#[test]
fn both_packages_are_complete_and_serve_outside_the_checkout() {
    if !is_installed("dpkg-shlibdeps", "apt-get install dpkg-dev") {
        return;
    }
    let _turn = take_turn();
    let [output, from_tarball, from_deb] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let built = run(Command::new(in_checkout("packaging/build.sh")).arg(output.path()).env("KEYVAL_BINARY", BINARY));
    let [tarball, deb, checksums] = &built.lines().map(PathBuf::from).collect::<Vec<_>>()[..] else {
        panic!("{built}")
    };
    let checked = run(Command::new("sha256sum").arg("--check").arg(checksums).current_dir(&output));
    assert_eq!(checked.lines().count(), 2);
    check_tarball(tarball, from_tarball.path());
    check_deb(deb, from_deb.path());
}

#[test]
#[ignore = "weekly: make test-weekly"]
fn the_deb_passes_lintian_without_warnings() {
    if !is_installed("lintian", "apt-get install lintian") {
        return;
    }
    let (output, _turn) = (tempfile::tempdir().unwrap(), take_turn());
    let built = run(Command::new(in_checkout("packaging/build.sh")).arg(output.path()).env("KEYVAL_BINARY", BINARY));
    let deb = built.lines().find(|file| file.ends_with(".deb")).expect("a .deb");
    run(Command::new("lintian").args(["--fail-on", "error,warning", deb]));
}

#[test]
fn packaging_a_missing_binary_says_what_to_do() {
    let error = try_run(Command::new(in_checkout("packaging/build.sh")).env("KEYVAL_BINARY", "missing")).unwrap_err();
    assert!(error.contains("missing does not exist; run make build"), "{error}");
}

/// Installs the checkout's last commit. Cargo honours `CARGO_TARGET_DIR`, and `KEYVAL_INSTALL_FLAGS` adds flags such as `--debug`.
#[test]
#[ignore = "weekly: make test-weekly"]
fn cargo_installs_a_working_binary_from_a_git_url() {
    let (root, _turn) = (tempfile::tempdir().unwrap(), take_turn());
    let checkout = env!("CARGO_MANIFEST_DIR");
    let commit = run(Command::new("git").args(["-C", checkout, "rev-parse", "HEAD"]));
    // Without a target directory, Cargo would build in TMPDIR, which may be in memory.
    let target =
        env::var_os("CARGO_TARGET_DIR").map_or_else(|| in_checkout("target"), |path| Path::new(checkout).join(path));
    // Cargo does not notice changes in a git source, so a build of another commit must not be reused.
    let build = tempfile::tempdir_in(target).unwrap();
    let mut install = Command::new(env!("CARGO"));
    install.args(["install", "--locked", "--git", &format!("file://{checkout}"), "--rev", commit.trim(), "keyval"]);
    install.args(env::var("KEYVAL_INSTALL_FLAGS").unwrap_or_default().split_whitespace());
    run(install.arg("--root").arg(root.path()).env("CARGO_TARGET_DIR", build.path()).current_dir(&root));
    assert_eq!(fs::read_dir(root.path().join("bin")).unwrap().count(), 1);
    assert_local_mesh_serves(&root.path().join("bin/keyval"));
}
