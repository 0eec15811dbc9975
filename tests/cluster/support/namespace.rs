//! Network namespaces, which stand for hosts. They take root, and have no route out.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// A namespace that is deleted on drop.
pub struct Namespace {
    pub name: String,
}

fn ip(arguments: &str) -> bool {
    Command::new("ip").args(arguments.split(' ')).status().is_ok_and(|status| status.success())
}

impl Namespace {
    /// A namespace with only loopback. None if namespaces cannot be created here.
    pub fn new() -> Option<Self> {
        static CREATED: AtomicUsize = AtomicUsize::new(0);
        let name = format!("keyval-{}-{}", std::process::id(), CREATED.fetch_add(1, Ordering::Relaxed));
        if !ip(&format!("netns add {name}")) {
            assert!(std::env::var_os("CI").is_none(), "CI requires network namespaces");
            let _ = writeln!(io::stderr(), "skipped: needs root and iproute2");
            return None;
        }
        let namespace = Self { name };
        namespace.ip("link set lo up");
        Some(namespace)
    }

    pub fn ip(&self, arguments: &str) {
        assert!(ip(&format!("-n {} {arguments}", self.name)), "ip {arguments}");
    }

    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.name, program]);
        command
    }

    /// Runs `work` on a thread in the namespace. The threads and processes that it starts are there too.
    pub fn inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let namespace = File::open(format!("/run/netns/{}", self.name)).unwrap();
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| {
                move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
                work()
            });
            thread.join().unwrap()
        })
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        ip(&format!("netns delete {}", self.name));
    }
}
