//! Clients that work in the background while a load runs.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::connect;
use crate::commands::cross_range::expect;
use crate::mesh::Mesh;

/// The bystander's pause between its writes.
const PAUSE: Duration = Duration::from_millis(5);

/// Enough keys to reach every worker of every node.
const KEYS: usize = 100;

/// Sets its flag when it is dropped, so that a failed assertion also ends the background thread.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs `background` on a thread of its own. The function that it is given returns true until `foreground` has ended.
pub fn alongside<B: Send, F>(
    background: impl FnOnce(&dyn Fn() -> bool) -> B + Send,
    foreground: impl FnOnce() -> F,
) -> (B, F) {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let stop = StopOnDrop(&is_over);
        let background = scope.spawn(|| background(&|| !is_over.load(Ordering::Relaxed)));
        let result = foreground();
        drop(stop);
        (background.join().expect("the background client succeeds"), result)
    })
}

/// Runs `load` while another client writes and reads other keys through every node, and must get no error.
pub fn with_bystander<T>(mesh: &Mesh, name: &str, load: impl FnOnce() -> T) -> T {
    let mut clients = [0, 1, 2].map(|node| connect(mesh, node));
    let bystander = |is_running: &dyn Fn() -> bool| {
        let mut longest_wait = Duration::ZERO;
        for number in 0.. {
            let (key, sent_at) = (format!("bystander:{}", number % KEYS), Instant::now());
            let exchange = (format!("SET {key} {number};GET {key}"), format!("OK {number}"));
            expect(&mut clients[number % 3], &[(&exchange.0, &exchange.1)]);
            longest_wait = longest_wait.max(sent_at.elapsed());
            if !is_running() {
                break;
            }
            thread::sleep(PAUSE); // deliberate delay: the bystander samples the mesh, and is not a load
        }
        longest_wait
    };
    let began = Instant::now();
    let (longest_wait, (result, elapsed)) = alongside(bystander, || (load(), began.elapsed()));
    eprintln!("{name}: {elapsed:.2?}; the bystander waited at most {longest_wait:.1?}");
    result
}
