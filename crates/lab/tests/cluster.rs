//! Runs the binary. This target has the name of the workspace's process tests, so that
//! `cargo test --test cluster` also builds the `keyval-lab` that some of those run.

use std::process::Command;

#[test]
fn a_missing_keyval_binary_is_named() {
    let arguments = ["chaos", "--nodes", "3", "--for", "1s", "--keyval", "/no/such/keyval"];
    let output = Command::new(env!("CARGO_BIN_EXE_keyval-lab")).args(arguments).output().unwrap();
    assert!(!output.status.success());
    assert!(String::from_utf8_lossy(&output.stderr).contains("/no/such/keyval"), "{output:?}");
}
