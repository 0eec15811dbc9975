//! The definitions of indexes travel with backups, exports and the mirror.

use super::{CREATE, PATIENCE, count, single_node, write_books};
use crate::commands::cross_range::{connect, expect};
use crate::copying::backup::keyval;
use crate::copying::migrate::tool::Tool;
use crate::mesh::{Mesh, until};
use crate::placement::pinned::{self, ask};

fn source() -> Mesh {
    let mesh = single_node();
    let mut client = pinned::connect(&mesh.nodes[0].client, 4);
    write_books(&mut client, 0..30);
    expect(&mut client, &[(CREATE, "OK"), ("FT.ALIASADD current books", "OK"), ("SELECT 0", "OK")]);
    expect(
        &mut client,
        &[("FT.CREATE empty ON JSON SCHEMA $.v VECTOR FLAT 6 TYPE FLOAT16 DIM 3 DISTANCE_METRIC IP", "OK")],
    );
    mesh
}

fn definitions(mesh: &Mesh) -> String {
    ask(&mut connect(mesh, 0), "MESH INDEXES")
}

#[test]
fn backups_and_exports_bring_back_indexes_and_aliases() {
    let [source, target] = [source(), single_node()];
    let (from, to) = (&source.nodes[0].client, &target.nodes[0].client);
    let ways: [(&str, &[&str], &[&str]); 3] = [
        ("backup", &["ctl", "backup"], &["restore"]),
        ("lines", &["ctl", "export"], &["ctl", "import"]),
        ("items", &["ctl", "export", "--cbor"], &["ctl", "import", "--cbor"]),
    ];
    for (name, write, read) in ways {
        let path = source.folder().join(name);
        let path = path.to_str().expect("text");
        // An index of the same name is replaced.
        expect(&mut connect(&target, 0), &[("FLUSHALL", "OK"), ("FT.CREATE empty SCHEMA other TAG", "OK")]);
        keyval(&[write, &[path, "--at", from, "--json"]].concat());
        keyval(&[read, &[path, "--at", to, "--json"]].concat());
        assert_eq!(definitions(&target), definitions(&source), "{name}");
        assert_eq!(count(&mut pinned::connect(to, 4), "@genre:{novel}"), "[10]", "{name}");
    }
}

#[test]
fn a_mirror_creates_alters_and_drops_indexes() {
    let [source, target] = [source(), single_node()];
    let (from, to) = (&source.nodes[0].client, &target.nodes[0].client);
    let tool = Tool::spawn(&["mirror", "--json", "--at", from, "--to", to], &[]);
    until("the indexes are mirrored", PATIENCE, || definitions(&target) == definitions(&source));
    let changes = [("FT.DROPINDEX empty", "OK"), ("SELECT 4", "OK"), ("FT.ALTER books SCHEMA ADD pages NUMERIC", "OK")];
    expect(&mut connect(&source, 0), &changes);
    tool.cut_over();
    assert_eq!(definitions(&target), definitions(&source));
    expect(&mut pinned::connect(to, 4), &[("FT.SEARCH current * LIMIT 0 0", "[30]"), ("FT.ALIASDEL current", "OK")]);
    let verification = Tool::spawn(&["mirror", "--verify", "--json", "--at", from, "--to", to], &[]).fails_with("");
    assert!(verification.lines().iter().any(|line| line["index"] == "books"), "{:?}", verification.lines());
}
