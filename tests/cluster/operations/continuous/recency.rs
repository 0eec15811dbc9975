//! A restore does not take old data for new, although the log has moved or the clock was wrong.

use super::host::{Host, can_set_clock};
use super::*;

#[test]
fn a_directory_that_the_log_has_left_is_refused() {
    let host = Host::start(small(1), "@yearly", 0);
    run(&mut connect(host.at()), "SET early 1");
    host.await_log();
    host.move_backups();
    run(&mut connect(host.at()), "SET late 1");
    let time_ms = host.await_log();
    run(&mut connect(host.at()), "DEL early late");
    until("the mesh has heard of the new log", PATIENCE, || {
        ask_json(&host.mesh, 0, &["MESH", "STATUS"])["followers"][0]["as_of_ms"].as_u64() > Some(time_ms)
    });
    for time in [format!("--before {time_ms}"), "--before now".into(), "--to latest".into()] {
        let refusal = host.keyval(&format!("restore first {time}")).unwrap_err();
        assert!(refusal.contains("the mesh has gone on with it") && refusal.contains("on node-1"), "{refusal}");
    }
    let accepted = host.keyval("restore first --to latest --accept-gaps --dry-run").unwrap();
    assert!(accepted["behind_ms"].as_u64() > Some(1_000), "{accepted}");
    assert!(accepted["warnings"].to_string().contains("lacks all writes after"), "{accepted}");
    assert_eq!(host.keyval(&format!("restore second --before {time_ms}")).unwrap()["keys"], 2);
}

#[test]
fn backups_and_the_log_go_on_when_a_fast_clock_is_corrected() {
    if !can_set_clock() {
        return eprintln!("skipped: the clock can be set only in this tree's debug build");
    }
    let host = Host::start(small(1), "1s", 600);
    let client = &mut connect(host.at());
    let backed_up = || -> Vec<u64> {
        let listing = host.keyval("ctl backup list backups").unwrap();
        listing["backups"].as_array().expect("a list").iter().filter_map(|backup| backup["keys"].as_u64()).collect()
    };
    run(client, "SET early 1");
    host.await_log();
    until("there is a backup", PATIENCE, || backed_up().contains(&1));
    host.set_lead(0);
    run(client, "SET late 1");
    until("the last backup is from after the correction", Duration::from_secs(30), || backed_up().last() == Some(&2));
    let time_ms = host.await_log();
    run(client, "SET last 1");
    let restored = |time: &str| host.keyval(&format!("restore backups --over {time}")).unwrap()["keys"].clone();
    assert_eq!([restored("--to latest"), restored("--before now")], [3, 3]);
    assert_eq!(restored(&format!("--to {time_ms} --dry-run")), 2);

    until("retention has deleted the earlier backups", PATIENCE, || !backed_up().contains(&1));
    host.keyval("ctl config set backup.schedule @yearly").unwrap();
    until("the backups are intact", Duration::from_secs(30), || host.keyval("ctl backup verify backups").is_ok());
    assert_eq!(restored("--to latest"), 3);
    run(client, "FLUSHALL");
    assert_eq!(host.keyval("restore --flushed").unwrap()["restored"], 3);
}
