//! The comparisons on a packed mesh, and on one that keeps spreading and packing. The other modules use a spread mesh.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use crate::mesh::Mesh;
use crate::transactions::{self, Watches};
use crate::valkey::Valkey;
use crate::{ALL_RANGES, Client, NODES, runner, scripts, templates};

/// How often the changing mesh must have reached the other layout.
const MIN_CHANGES: usize = 4;
const MAX_PASSES: usize = 30;

fn compare_everything(mut client: Client, valkey: &mut Valkey, commands: usize, watches: Watches) -> Client {
    runner::run(&mut client, valkey, templates(ALL_RANGES).path(), commands);
    let client = transactions::compare_wrapped(client, valkey, ALL_RANGES, commands / 2);
    scripts::compare_cases(&client.mesh, valkey, ALL_RANGES);
    transactions::compare_rounds(
        &client.mesh,
        valkey,
        &transactions::all_lines(),
        ALL_RANGES,
        commands / 1_000,
        watches,
    );
    // A sequence can end inside a transaction, or in another database.
    valkey.connection.call("RESET");
    client
}

fn compare_packed(commands: usize) {
    let Some(mut valkey) = Valkey::start() else { return };
    let mesh = Mesh::start_packed(NODES);
    let client = Client { connection: mesh.connect(0), mesh };
    let client = compare_everything(client, &mut valkey, commands, Watches::Exact);
    assert_eq!(client.mesh.layout_probe()(), Some(true));
}

fn compare_while_changing(commands: usize) {
    let Some(mut valkey) = Valkey::start() else { return };
    let mesh = Mesh::start_packed(NODES).with_changing_ranges();
    let mut operator = mesh.connect(0);
    let layout = mesh.layout_probe();
    let changes = Arc::new(AtomicUsize::new(0));
    let is_over = Arc::new(AtomicBool::new(false));
    let count = Arc::clone(&changes);
    let must_stop = Arc::clone(&is_over);
    let thread = thread::spawn(move || {
        for (value, is_packed) in [("always", false), ("never", true)].into_iter().cycle() {
            let reply = operator.call(&format!("MESH CONFIGURE placement.spread {value}"));
            assert!(!reply.is_error(), "{reply:?}");
            while layout() != Some(is_packed) {
                if must_stop.load(Ordering::Relaxed) {
                    return;
                }
                thread::sleep(Duration::from_millis(200)); // polling interval
            }
            count.fetch_add(1, Ordering::Relaxed);
        }
    });
    let mut client = Client { connection: mesh.connect(0), mesh };
    for _ in 0..MAX_PASSES {
        client = compare_everything(client, &mut valkey, commands, Watches::MayFail);
        if changes.load(Ordering::Relaxed) >= MIN_CHANGES {
            break;
        }
    }
    is_over.store(true, Ordering::Relaxed);
    thread.join().expect("the operator succeeds");
    assert!(changes.load(Ordering::Relaxed) >= MIN_CHANGES, "the layout has changed {changes:?} times");
    client.mesh.verify();
}

#[test]
fn a_packed_mesh_replies_like_valkey() {
    compare_packed(16_000);
}

#[test]
fn a_mesh_replies_like_valkey_while_it_spreads_and_packs() {
    compare_while_changing(4_000);
}

#[test]
#[ignore = "weekly: make test-weekly"]
fn a_mesh_replies_like_valkey_to_many_commands_while_packed_and_while_changing() {
    compare_packed(300_000);
    compare_while_changing(100_000);
}
