//! Imports of the dumps of real servers.

use std::path::PathBuf;
use std::{env, fs, thread};

use serde_json::json;

use super::contents::{assert_same, contents};
use super::data::{DATABASES, expire_fields, repeat, run, write_every_type};
use super::server::{Program, Server};
use super::{Report, TIMEOUT, connect, ctl, import_file, import_stdin, start_mesh};
use crate::mesh::until;

fn a_dump_of_every_type_is_imported(program: Program, options: &[&str]) {
    let Some(path) = program.find() else { return };
    let (mesh, server) = (start_mesh(2, 1), Server::start(&path, None, options).unwrap());
    write_every_type(&mut server.client());
    if program != Program::Redis7 {
        expire_fields(&mut server.client());
    }
    run(&mut connect(&mesh.nodes[0].client), "SET list replaced\nSET large-SADD replaced");
    let report = import_file(&mesh, &server.save(), &[]).succeeded();
    let types = json!({ "string": 19, "list": 5, "set": 10, "zset": 6, "hash": 4, "stream": 5 });
    assert_eq!(
        report.json,
        json!({ "keys": 49, "types": types, "libraries": 1, "expired": 0, "unsupported": 0, "evicted": 0 })
    );
    assert_same(&contents(&mesh.nodes[1].client, &DATABASES), &contents(&server.address, &DATABASES), "the mesh");
}

#[test]
fn a_dump_of_redis_7_is_imported() {
    a_dump_of_every_type_is_imported(Program::Redis7, &["--maxmemory-policy", "allkeys-lru"]);
}

#[test]
fn a_dump_of_redis_8_is_imported() {
    a_dump_of_every_type_is_imported(Program::Redis8, &["--maxmemory-policy", "allkeys-lfu"]);
}

#[test]
fn a_dump_of_valkey_is_imported() {
    a_dump_of_every_type_is_imported(Program::Valkey, &["--list-compress-depth", "1", "--rdbchecksum", "no"]);
}

#[test]
fn a_dump_of_a_cluster_node_is_imported() {
    let mesh = start_mesh(1, 1);
    for path in [Program::Redis8, Program::Valkey].into_iter().filter_map(Program::find) {
        let bus = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port().to_string();
        let server = Server::start(&path, None, &["--cluster-enabled", "yes", "--cluster-port", &bus]).unwrap();
        let client = &mut server.client();
        run(client, "CLUSTER ADDSLOTSRANGE 0 16383");
        until("the cluster is up", TIMEOUT, || client.call(&["SET", "a", "1"]).is_ok());
        run(client, "SET b 2 PXAT 4102444800000");
        assert_eq!(import_stdin(&mesh, &server.save(), &[]).succeeded().json["keys"], 2);
        assert_same(&contents(&mesh.nodes[0].client, &[0]), &contents(&server.address, &[0]), "the mesh");
    }
}

#[test]
fn an_import_survives_the_death_of_the_node_that_it_was_given() {
    let Some(path) = Program::Valkey.find() else { return };
    let (mesh, server) = (start_mesh(3, 2), Server::start(&path, None, &[]).unwrap());
    let strings = format!("MSET {}", repeat("k# #", 300));
    let list = format!("RPUSH list {}\n", repeat("element-#", 10_000)).repeat(4);
    run(&mut server.client(), &format!("SELECT 1\n{list}\nSELECT 2\n{strings}\nSADD set a b"));
    run(&mut connect(&mesh.nodes[0].client), "SELECT 1\nDEL list");
    mesh.until_well(0, 3, TIMEOUT);
    let map = mesh.ctl(0, &["map"]).expect("a map");
    let head = mesh.nodes.iter().position(|node| node.name == map["databases"][0]["holders"][0]["name"]).unwrap();
    let survivor = &mesh.nodes[mesh.others(head)[0]].client;

    let mut command = ctl(&mesh, head, &["import", server.save().to_str().unwrap(), "--db", "2:0"]);
    let import = thread::spawn(move || Report::of(&mut command));
    let client = &mut connect(survivor);
    run(client, "SELECT 1");
    until("the list is being staged", TIMEOUT, || {
        client.call(&["DBSIZE"]).is_ok_and(|size| size != keyval_messages::client::Reply::Integer(0))
    });
    mesh.kill(head);
    assert_eq!(import.join().unwrap().succeeded().json["keys"], 302);

    run(&mut server.client(), "SWAPDB 0 2");
    until("every range is served", TIMEOUT, || connect(survivor).call(&["DBSIZE"]).is_ok());
    assert_same(&contents(survivor, &[0, 1]), &contents(&server.address, &[0, 1]), "the mesh");
}

#[test]
#[ignore = "manual: needs KEYVAL_RDB_FILES, a folder of RDB files"]
fn each_file_of_a_folder_gives_what_a_real_server_loads() {
    let Some(folder) = env::var_os("KEYVAL_RDB_FILES") else { return eprintln!("skipped: set KEYVAL_RDB_FILES") };
    let programs = [Program::Valkey, Program::Redis8].map(|program| program.find().expect("both servers"));
    let files = fs::read_dir(folder).expect("a folder").map(|entry| entry.unwrap().path());
    let files: Vec<PathBuf> = files.filter(|path| path.extension().is_some_and(|kind| kind == "rdb")).collect();
    assert!(!files.is_empty(), "the folder has no .rdb file");
    let (mesh, databases) = (start_mesh(1, 1), Vec::from_iter(0..16));
    for file in files {
        run(&mut connect(&mesh.nodes[0].client), "FLUSHALL\nFUNCTION FLUSH");
        let report = import_file(&mesh, &file, &[]).succeeded();
        let imported = contents(&mesh.nodes[0].client, &databases);
        let servers: Vec<_> = programs.iter().filter_map(|path| Server::start(path, Some(&file), &[]).ok()).collect();
        assert!(!servers.is_empty(), "no server loads {}", file.display());
        for server in &servers {
            assert_same(&imported, &contents(&server.address, &databases), &file.display().to_string());
        }
        eprintln!("{}: equal to {} servers: {}", file.display(), servers.len(), report.json);
    }
}
