//! Exports, loaded by real servers.

use std::fs;
use std::path::Path;

use super::contents::{assert_same, contents};
use super::data::{DATABASES, expire_fields, run, write_every_type};
use super::server::{Program, Server};
use super::{Report, connect, ctl, import_file, start_mesh};
use crate::mesh::Mesh;

fn export(mesh: &Mesh, file: &Path, flags: &[&str]) -> Report {
    Report::of(ctl(mesh, 0, &["export", "--rdb"]).arg(file).args(flags))
}

fn assert_loaded_by(programs: &[Program], file: &Path, mesh: &Mesh) {
    let expected = contents(&mesh.nodes[0].client, &DATABASES);
    for path in programs.iter().filter_map(|program| program.find()) {
        let server = Server::start(&path, Some(file), &["--sanitize-dump-payload", "yes"]).unwrap();
        assert_same(&contents(&server.address, &DATABASES), &expected, &path.display().to_string());
    }
}

#[test]
fn every_server_loads_an_export_without_field_expiry() {
    let mesh = start_mesh(2, 1);
    write_every_type(&mut connect(&mesh.nodes[0].client));
    let file = mesh.folder().join("export.rdb");
    let report = export(&mesh, &file, &[]).succeeded();
    assert!(report.json["keys"] == 49 && report.stderr.contains("stream consumers"), "{report:?}");
    assert_loaded_by(&[Program::Redis7, Program::Redis8, Program::Valkey], &file, &mesh);

    run(&mut connect(&mesh.nodes[0].client), "FLUSHALL");
    import_file(&mesh, &file, &[]).succeeded();
    assert_eq!(export(&mesh, Path::new("/dev/null"), &[]).succeeded().json, report.json);
}

#[test]
fn field_expiry_needs_a_choice_of_server() {
    let (mesh, folder) = (start_mesh(1, 1), tempfile::tempdir().unwrap());
    write_every_type(&mut connect(&mesh.nodes[0].client));
    expire_fields(&mut connect(&mesh.nodes[0].client));
    let file = folder.path().join("export.rdb");
    fs::write(&file, "an earlier export").unwrap();
    export(&mesh, &file, &[]).failed_with("field expiry").failed_with("--for redis");
    assert_eq!(fs::read_to_string(&file).unwrap(), "an earlier export");
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1, "no partial file is left");

    for (server, program) in [("redis", Program::Redis8), ("valkey", Program::Valkey)] {
        assert_eq!(export(&mesh, &file, &["--for", server]).succeeded().stderr, "");
        assert_loaded_by(&[program], &file, &mesh);
    }
}
