//! A mesh under load moves from no TLS to required TLS, and then to a new authority, without losing a write.

use std::sync::Mutex;
use std::thread;

use keyval_client::command;
use rcgen::date_time_ymd;

use super::certificates::{Authority, YEAR_2101};
use super::*;
use crate::support::background_threads::{BackgroundThreads, StopSignal};

const NODES: [usize; 3] = [0, 1, 2];

/// What the writers share with the test.
#[derive(Default)]
struct Load {
    /// Used for new connections.
    access: Mutex<Access>,
    /// The acknowledged keys, by the node that they were sent to. A key is its own value.
    acknowledged: [Mutex<Vec<String>>; 3],
}

impl Load {
    fn access(&self) -> Access {
        self.access.lock().unwrap().clone()
    }

    fn write_until_stopped(&self, node: usize, address: &str, stop_signal: &StopSignal) {
        let mut connection = None;
        for number in (0u64..).take_while(|_| !stop_signal.is_set()) {
            let key = format!("{node}:{number}");
            let connect = || Client::connect_with(self.access().0.as_ref(), address, None, REPLY_TIMEOUT).ok();
            connection = connection.or_else(connect);
            match connection.as_mut().map(|client| client.call(&["SET", &key, &key])) {
                Some(Ok(_)) => self.acknowledged[node].lock().unwrap().push(key),
                Some(Err(ClientError::Refused(_))) => {}
                _ => {
                    connection = None;
                    thread::sleep(POLL); // deliberate delay: the pause between connection attempts
                }
            }
        }
    }

    /// Waits until the mesh is healthy and every node has acknowledged more writes.
    fn settle(&self, mesh: &Mesh) {
        self.access().until_settled(mesh, &NODES);
        for keys in &self.acknowledged {
            let count = || keys.lock().unwrap().len();
            let before = count();
            until("writes are acknowledged", TIMEOUT, || count() >= before + 100);
        }
    }

    fn restart_each(&self, mesh: &mut Mesh, settings: &[(&str, &str)]) {
        for node in NODES {
            restart_with(mesh, node, settings);
            self.settle(mesh);
        }
    }

    fn assert_nothing_is_lost(&self, mesh: &Mesh) {
        for (node, keys) in self.acknowledged.iter().enumerate() {
            let mut client = self.access().connect(mesh, (node + 1) % NODES.len()).unwrap();
            for batch in keys.lock().unwrap().chunks(200) {
                client.send(&batch.iter().flat_map(|key| command(&["GET", key])).collect::<Vec<_>>()).unwrap();
                batch.iter().for_each(|key| assert_eq!(client.receive().unwrap(), bulk(key)));
            }
        }
    }
}

fn rotate(mesh: &Mesh, load: &Load, old: &Authority, new: &Authority) {
    let replace = |files: &[(&str, String)]| {
        let reloads = |node: usize| log(mesh, node).matches("reloaded the TLS files").count();
        let before = NODES.map(reloads);
        for (name, text) in files {
            old.write(name, text);
        }
        until_every(POLL, "all have reloaded", TIMEOUT, || NODES.iter().all(|node| reloads(*node) > before[*node]));
        *load.access.lock().unwrap() = old.access(None);
        load.settle(mesh);
    };
    let renewed = new.issue("node", |params| params.not_after = date_time_ymd(2101, 1, 1));
    let read = |path: &str| fs::read_to_string(path).unwrap();
    replace(&[("ca.pem", format!("{}{}", old.pem, new.pem))]);
    replace(&[("node.crt", read(&renewed.cert)), ("node.key", read(&renewed.key))]);
    replace(&[("ca.pem", new.pem.clone())]);
}

#[test]
#[ignore = "slow: make test-long"]
fn a_mesh_under_load_moves_to_tls_and_rotates_its_certificate() {
    let (old, new) = (Authority::new("old"), Authority::new("new"));
    let identity = old.node("node");
    let (mut mesh, load) = (Mesh::without_nodes(plan(3)), Load::default());
    for _ in NODES {
        mesh.add(0);
    }
    thread::scope(|scope| {
        let (_shift, stop_signal) = BackgroundThreads::start();
        for node in NODES {
            let (address, stop_signal, load) = (mesh.nodes[node].client.clone(), stop_signal.clone(), &load);
            scope.spawn(move || load.write_until_stopped(node, &address, &stop_signal));
        }
        load.settle(&mesh);
        load.restart_each(&mut mesh, &[&old.settings(&identity)[..], &[("KEYVAL__TLS__MODE", "optional")]].concat());
        assert!(load.access().has_problem(&mesh, 0, "tls-optional"));
        *load.access.lock().unwrap() = old.access(None);
        load.restart_each(&mut mesh, &[("KEYVAL__TLS__MODE", "required")]);
        rotate(&mesh, &load, &old, &new);
        // New peer connections must work with the reloaded files.
        restart_with(&mut mesh, 0, &[]);
        load.settle(&mesh);
    });
    for node in NODES {
        assert!(Access::default().status(&mesh, node).is_none());
        let tls = new.access(None).status(&mesh, node).and_then(|status| status.tls).expect("TLS is on");
        assert_eq!((tls.mode.as_str(), tls.expires_at), ("required", YEAR_2101));
    }
    load.assert_nothing_is_lost(&mesh);
}
