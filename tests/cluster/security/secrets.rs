//! Secrets from files, and the permissions of the data directory.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::*;

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("it exists").permissions().mode() & 0o777
}

#[test]
fn nodes_and_tools_read_secrets_from_files() {
    let mut mesh = Mesh::without_nodes(plan(2));
    let file = mesh.folder().join("secret").display().to_string();
    fs::write(&file, "two words\r\n").unwrap();
    let password = ("KEYVAL__CLIENT__PASSWORD_FILE", file.as_str());
    mesh.add_with(0, &[password, ("KEYVAL__MESH__SECRET_FILE", &file)]);
    mesh.add_with(0, &[(PASSWORD, "another"), ("KEYVAL__MESH__SECRET", "two words")]);
    let access = Access::default();
    until("both are up", TIMEOUT, || access.status(&mesh, 1).is_some_and(|status| status.nodes.up == 2));
    let health = ["ctl", "--at", &mesh.nodes[0].client, "health"];
    assert_fails_with(&keyval(&health, &[]), &["NOAUTH"]);
    succeeded(keyval(&health, &[password]));
    succeeded(keyval(&health, &[(PASSWORD, "two words")]));
}

#[test]
fn an_unusable_secret_file_stops_the_start() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("secret").display().to_string();
    for key in ["client.password", "mesh.secret", "archive.url"] {
        let from_file = format!("--set={key}_file={file}");
        let check =
            |more: &[&str]| keyval(&[&["node", "--check", "--set=archive.mode=off", &from_file], more].concat(), &[]);
        assert_fails_with(&check(&[]), &[key, &file, "No such file"]);
        fs::write(&file, "\n").unwrap();
        assert_fails_with(&check(&[]), &[key, &file, "empty"]);
        fs::write(&file, "hunter2").unwrap();
        assert_fails_with(&check(&[&format!("--set={key}=other")]), &[key, "only one"]);
        assert!(!succeeded(check(&[])).contains("hunter2"));
        fs::remove_file(&file).unwrap();
    }
}

#[test]
fn a_data_directory_is_not_world_readable() {
    let mut mesh = Mesh::without_nodes(plan(1).with("KEYVAL__ARCHIVE__MODE", "behind"));
    mesh.add(0);
    Access::default().until_settled(&mesh, &[0]);
    let data_dir = mesh.nodes[0].data_dir.clone();
    let paths = [data_dir.clone(), data_dir.join("archive"), data_dir.join("node.redb")];
    assert_eq!(paths.each_ref().map(|path| mode(path)), [0o700, 0o700, 0o600]);

    let mut reopen = |expected: [u32; 3]| {
        paths.iter().for_each(|path| fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap());
        restart_with(&mut mesh, 0, &[]);
        Access::default().until_settled(&mesh, &[0]);
        assert_eq!(paths.each_ref().map(|path| mode(path)), expected);
    };
    reopen([0o750; 3]);
    fs::write(data_dir.join("notes.txt"), "the directory has other uses").unwrap();
    reopen([0o755, 0o750, 0o750]);
}
