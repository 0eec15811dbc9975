//! The settings with which Cargo builds jemalloc.

use std::process::Command;

const CONFIG: &str = include_str!("../../.cargo/config.toml");

#[test]
fn every_arm64_build_runs_on_pages_of_64_kib() {
    for libc in ["GNU", "MUSL"] {
        let line = format!("AARCH64_UNKNOWN_LINUX_{libc}_JEMALLOC_SYS_WITH_LG_PAGE = \"16\"");
        assert!(CONFIG.lines().any(|it| it == line), "{line}");
    }
    assert!(include_str!("../../docker/Dockerfile").contains("COPY .cargo .cargo/"));
}

/// Cargo gives a test the same variables as a build script.
#[test]
fn the_prefix_that_configure_sees_has_no_space() {
    for (given, seen) in [("/my code/target/out", "installed"), ("/code/target/out", "/code/target/out")] {
        let script = r#"prefix=$1 && . "$2" && printf %s "$prefix""#;
        let output =
            Command::new("sh").args(["-c", script, "sh", given, env!("CONFIG_SITE")]).output().expect("a shell");
        assert_eq!(String::from_utf8_lossy(&output.stdout), seen);
    }
}
