//! Imports of files of Redis 8.10, Valkey 9.2 and later releases, assembled from the facts of their formats.

use std::path::PathBuf;

use super::data::run;
use super::refusals::{count_keys, write_file};
use super::{connect, import_file, import_stdin, start_mesh};
use crate::mesh::Mesh;

/// Writes the records with an end marker and no checksum.
fn write_records(mesh: &Mesh, records: &[&[u8]]) -> PathBuf {
    write_file(mesh, &[&records.concat()[..], b"\xff\0\0\0\0\0\0\0\0"].concat())
}

fn text(mesh: &Mesh, database: u8, command: &[&str]) -> String {
    let client = &mut connect(&mesh.nodes[0].client);
    run(client, &format!("SELECT {database}"));
    client.text(command).unwrap()
}

#[test]
fn hashes_with_templates_are_imported_from_snapshots_and_commands() {
    let mesh = start_mesh(1, 1);
    let snapshot: &[u8] = b"REDIS0015\xf2\x00\x02\x01a\x01b\xfe\x00\x20\x01h\x00\x01x\x01y";
    import_file(&mesh, &write_records(&mesh, &[snapshot]), &[]).succeeded();
    assert_eq!(text(&mesh, 0, &["HGET", "h", "b"]), "y");

    // Redis logs `HIMPORT SET` as a `RESTORE` without a checksum.
    let logged =
        b"*4\r\n$7\r\nRESTORE\r\n$1\r\ni\r\n$1\r\n0\r\n$17\r\n\x1f\x01\x01\x01f\x01v\x0f\0\0\0\0\0\0\0\0\0\r\n";
    import_file(&mesh, &write_file(&mesh, logged), &[]).succeeded();
    assert_eq!(text(&mesh, 0, &["HGET", "i", "f"]), "v");
}

#[test]
fn a_path_hash_is_named_and_skipped_only_on_request() {
    let mesh = start_mesh(1, 1);
    let file = write_records(&mesh, &[b"VALKEY081\x17\x01p\x01\x01/\x01\x01f\x01v\x00\x01a\x01v"]);
    import_file(&mesh, &file, &[]).failed_with("the key `p` of database 0 is a Valkey path hash");
    let report = import_file(&mesh, &file, &["--skip-unsupported"]).succeeded();
    assert!(report.json["keys"] == 1 && report.json["unsupported"] == 1, "{report:?}");
}

#[test]
fn an_unknown_type_stops_the_import_with_its_key_and_the_keys_written() {
    let mesh = start_mesh(1, 1);
    let file = write_records(&mesh, &[b"REDIS0017\x00\x01a\x01v\x22\x03new\x01m\x00\x01b\x01v"]);
    let why = "the key `new` of database 0 has the type 34 of RDB version 17";
    import_file(&mesh, &file, &["--skip-unsupported"]).failed_with(why).failed_with("after writing 0 keys");
    assert_eq!(count_keys(&mesh, 0), 0);
    import_stdin(&mesh, &file, &[]).failed_with(why).failed_with("after writing 1 keys");
    assert_eq!(count_keys(&mesh, 0), 1);
}

#[test]
fn commands_between_keys_are_replayed_in_their_databases() {
    let mesh = start_mesh(1, 1);
    let increment: &[u8] = b"\xf2*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n";
    let file =
        write_records(&mesh, &[b"VALKEY081\x00\x01n\xc0\x05", increment, b"\xfe\x01", increment, b"\x00\x01s\x01v"]);
    import_stdin(&mesh, &file, &[]).failed_with("name the file instead of piping it");
    assert_eq!(import_file(&mesh, &file, &[]).succeeded().json["keys"], 3);
    assert_eq!([0, 1].map(|database| text(&mesh, database, &["GET", "n"])), ["6", "1"]);
}

#[test]
fn a_file_that_valkey_has_compressed_is_imported_only_if_its_frame_is_intact() {
    let mesh = start_mesh(1, 1);
    let file = b"VCS\x01\x02\x00\x01\
        \x28\xb5\x2f\xfd\x04\x58\x05\x01\x00\xd0VALKEY081\xfe\x00\x00\x01k\x28ab\xff\0\0\0\0\0\0\0\0\
        \x01\x00\xf7\xb8\x25\x60\xc9\x83\x7e";
    let mut changed = file.to_vec();
    changed[file.len() - 1] ^= 1;
    import_file(&mesh, &write_file(&mesh, &changed), &[]).failed_with("its checksum does not match");
    assert_eq!(count_keys(&mesh, 0), 0);
    import_file(&mesh, &write_file(&mesh, file), &[]).succeeded();
    import_stdin(&mesh, &write_file(&mesh, file), &[]).succeeded();
    assert_eq!(text(&mesh, 0, &["GET", "k"]), "ab".repeat(20));
}
