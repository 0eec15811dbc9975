//! The JSON commands with keys in several ranges.

use super::*;

#[test]
fn documents_in_several_ranges_behave_as_on_one_keyspace() {
    let (mesh, mut single) = (Mesh::default(), Keyspace::new());
    for line in [
        r#"JSON.MSET a $ {"n":1} b $ {"n":2,"s":["LONG","LONG","LONG","LONG"]} c $ {} a $.m 3"#,
        "SET d text",
        "JSON.MGET c b a d e a $.n",
        "JSON.MSET a $.n 4 b $.n 5 c $.n 6 e $.n 7",
        "JSON.MSET a $.n 4 b $.n 5 c $.n {",
        "JSON.MSET a $.n 4 b $.n 5 c",
        "JSON.MGET a b c .n",
        "JSON.MGET a b c $[",
        "RENAME b e",
        "JSON.MSET a $.n 4 c $.n 5 e $.s[1] 6",
        "JSON.MGET a b c e $",
    ] {
        assert_eq!(mesh.exec(&[line]), exec_alone(&mut single, &[line]), "{line}");
    }
}

#[test]
fn a_field_of_a_large_document_is_set_in_its_own_range() {
    let mesh = Mesh::default();
    for key in KEYS {
        mesh.exec(&[format!(r#"JSON.SET {key} $ {{"n":0,"s":[{}0]}}"#, r#""LONG","#.repeat(100))]);
    }
    mesh.largest_write.set(0);
    let line = format!("JSON.MSET {}", KEYS.map(|key| format!("{key} $.n 1")).join(" "));
    assert_eq!(mesh.exec(&[line]), Reply::Array(vec![Reply::ok()]));
    assert!(mesh.largest_write.get() < 20, "{:?} changes", mesh.largest_write);
}
