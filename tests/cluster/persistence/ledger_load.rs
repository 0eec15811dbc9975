//! Clients that write until a failure, and then check that the mesh has kept what it had acknowledged.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use crate::client::{Client, Reply};
use crate::mesh::{Mesh, until};

const CLIENTS: usize = 6;
const TRANSFER: &str = "redis.call('DECR', KEYS[1]) return redis.call('INCR', KEYS[2])";

/// The sizes of the large values. Some dozens of the first wrap a ring, and the second fits into no frame.
const LARGE_BYTES: [usize; 2] = [512 << 10, 5 << 20];

/// What one client has been told.
#[derive(Clone, Debug, Default)]
struct Account {
    /// The last values of its counter and of its transfers, which only rise.
    counted: i64,
    transferred: i64,
    /// The last elements that it has pushed and popped, and the number in its large value.
    pushed: i64,
    popped: i64,
    stored: i64,
    turns: i64,
}

#[derive(Debug)]
pub struct Ledger(Vec<Account>);

fn number(reply: &Reply) -> Option<i64> {
    if matches!(reply, Reply::Error(_)) {
        return None;
    }
    reply.text()?.split(' ').next()?.parse().ok()
}

impl Account {
    /// One command of each kind. None after the first that fails.
    fn write(&mut self, client: &mut Client, id: usize) -> Option<()> {
        self.turns += 1;
        let turn = self.turns.to_string();
        let [counter, from, to, queue, large] = keys(id);
        self.counted = number(&client.ask(&["INCR", &counter]).ok()?)?;
        self.transferred = number(&client.ask(&["EVAL", TRANSFER, "2", &from, &to]).ok()?)?;
        client.send_lines(&["MULTI".into(), format!("DECR {from}"), format!("INCR {to}"), "EXEC".into()]).ok()?;
        let replies = (0..4).map(|_| client.reply().ok()).collect::<Option<Vec<Reply>>>()?;
        let Reply::Array(results) = &replies[3] else { return None };
        self.transferred = number(&results[1])?;
        number(&client.ask(&["RPUSH", &queue, &turn]).ok()?)?;
        self.pushed = self.turns;
        if self.turns % 2 == 0 {
            let Reply::Array(popped) = client.ask(&["BLPOP", &queue, "1"]).ok()? else { return None };
            self.popped = number(popped.get(1)?)?;
        }
        if id == 0 {
            let value = format!("{turn} {}", "v".repeat(LARGE_BYTES[usize::from(self.turns % 16 == 0)]));
            client.ask(&["SET", &large, &value]).ok()?.text().filter(|text| text == "OK")?;
            self.stored = self.turns;
        }
        Some(())
    }
}

fn keys(id: usize) -> [String; 5] {
    ["counter", "from", "to", "queue", "large"].map(|name| format!("{name}:{id}"))
}

impl Ledger {
    pub fn new() -> Self {
        Self(vec![Account::default(); CLIENTS])
    }

    /// Writes through these nodes. Once the clients have had about `turns` each, calls `fail` while they go on.
    pub fn write_until(&mut self, mesh: &Mesh, nodes: &[usize], turns: u64, fail: impl FnOnce()) {
        let done = &AtomicU64::new(0);
        let has_failed = &AtomicBool::new(false);
        thread::scope(|scope| {
            for (id, account) in self.0.iter_mut().enumerate() {
                let address = &mesh.nodes[nodes[id % nodes.len()]].client;
                scope.spawn(move || {
                    while !has_failed.load(Ordering::SeqCst) {
                        let Ok(mut client) = Client::connect(address, Duration::from_secs(10)) else { continue };
                        while !has_failed.load(Ordering::SeqCst) && account.write(&mut client, id).is_some() {
                            done.fetch_add(1, Ordering::SeqCst);
                        }
                    }
                });
            }
            // The clients must also end if the wait or the failure panics.
            let _stop = Stop(has_failed);
            // The deadline is for progress, because a busy machine makes each turn slow.
            for turn in 1..=turns {
                until("the clients have written", Duration::from_secs(60), || {
                    done.load(Ordering::SeqCst) >= turn * CLIENTS as u64
                });
            }
            fail();
        });
    }

    /// Asserts that no transfer is torn. Returns what is lost, and continues from what the mesh has.
    pub fn losses(&mut self, mesh: &Mesh, node: usize) -> Vec<String> {
        let mut client = Client::connect(&mesh.nodes[node].client, Duration::from_secs(30)).expect("the node runs");
        let mut read = |arguments: &[&str]| {
            let mut reply = Reply::Error(String::new());
            until("the key is served", Duration::from_secs(30), || {
                reply = client.ask(arguments).expect("a reply");
                !matches!(reply, Reply::Error(_))
            });
            number(&reply)
        };
        let mut losses = Vec::new();
        for (id, account) in self.0.iter_mut().enumerate() {
            let [counter, from, to, queue, large] = keys(id);
            let transferred = read(&["GET", &to]).unwrap_or(0);
            assert_eq!(read(&["GET", &from]).unwrap_or(0), -transferred, "a transfer of client {id} is torn");
            let found = Account {
                counted: read(&["GET", &counter]).unwrap_or(0),
                transferred,
                pushed: read(&["LINDEX", &queue, "-1"]).unwrap_or(0),
                popped: read(&["LINDEX", &queue, "0"]).map_or(0, |first| first - 1),
                stored: read(&["GET", &large]).unwrap_or(0),
                turns: account.turns,
            };
            let values = |it: &Account| [it.counted, it.transferred, it.pushed, it.popped, it.stored];
            if values(&found).iter().zip(values(account)).any(|(found, told)| *found < told) {
                losses.push(format!("client {id} was told {account:?}, but the mesh has {found:?}"));
            }
            *account = Account { popped: account.popped.min(found.popped), ..found };
        }
        losses
    }
}

struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}
