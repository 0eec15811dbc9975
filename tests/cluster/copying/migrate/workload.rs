//! Constant writes of all types. Most are not idempotent, so a command that is lost or applied twice leaves a difference.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use keyval_client::Client;
use keyval_messages::client::Reply;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::copying::rdb::connect;

/// One step a line, with `;` between its commands. `@` and `%` are key prefixes, which differ except in a cluster. `#` is a number.
pub const COMMON: &str = "
    INCR @counter
    INCRBYFLOAT @float 0.1
    APPEND @text #
    SETRANGE @text 3 #
    SET @expiring # EX 100000
    SET @short # PX 40;APPEND @short x
    INCR @limit;PEXPIRE @limit 30 NX
    SET @saved # PX 200;APPEND @saved x;PERSIST @saved
    MSET @a # %b #
    DEL @a %b;MSETNX @a # %b #
    MSETNX @a # %b #;SETNX @a 0;SET @a 0 NX;SET @absent 0 XX;SMOVE @set %moved absent
    SET @a 0 IFEQ never
    SET @old #;RENAME @old %new
    INCR @counter;COPY @counter %copy REPLACE
    SETBIT @bits # 1;BITOP XOR %xor %xor @bits
    BITFIELD @field INCRBY u16 0 #
    PFADD @visitors #
    RPUSH @list # #;LPOP @list
    LPUSH @list #;LMOVE @list %other LEFT RIGHT
    RPUSH @list #;SORT @list STORE %sorted
    SADD @set # x#;SPOP @set
    SADD @set #;SMOVE @set %moved #
    SUNIONSTORE %union @set %moved
    HINCRBY @hash count 1;HSET @hash f# #
    HINCRBYFLOAT @hash float 0.25
    HSET @fields a # b #;HEXPIRE @fields 100000 FIELDS 1 a;HPEXPIRE @fields 30 FIELDS 1 b
    ZINCRBY @zset 1.5 m#
    ZADD @zset # n;ZPOPMIN @zset
    ZUNIONSTORE %zunion 2 @zset %zunion AGGREGATE MAX
    GEOADD @places 13.# 38.1 p#
    XADD @log MAXLEN ~ 50 * n #
    XADD @jobs * n #;XGROUP CREATE @jobs g 0;XREADGROUP GROUP g alice COUNT 1 STREAMS @jobs >
    MULTI;INCR @counter;RPUSH %audit #;EXEC
    EVAL redis.call('RPUSH',KEYS[2],redis.call('INCR',KEYS[1])) 2 @counter %audit";

/// For a single server. A cluster of Valkey 9.1 runs `MSETEX` on the wrong node.
pub const STANDALONE: &str = "
    SELECT 2;INCR @counter;RPUSH @list #;LMOVE @list %other LEFT LEFT;SELECT 0
    SET @traveller#x #;MOVE @traveller#x 2
    INCR @counter;COPY @counter %copy DB 2 REPLACE
    MSETEX 2 @m # %n # NX EX 100000
    PUBLISH news #";

pub const REDIS_8: &str = "
    INCREX @increx BYINT 2 EX 100000
    SET @guarded # IFNE 3;DELEX @guarded IFEQ 5
    MSETEX 2 @m # %n # EX 100000
    XADD @idempotent IDMP producer # * n #;XADD @idempotent IDMP producer # * n #;XADD @idempotent IDMPAUTO other * n #
    XADD @retried * n #;XGROUP CREATE @retried g 0;XREADGROUP GROUP g alice CLAIM 0 COUNT 2 STREAMS @retried >
    XADD @acked 0-1 n #;XADD @acked ACKED MAXLEN 3 * n #;XGROUP CREATE @acked g 0;XNACK @acked g FAIL IDS 1 0-1 FORCE
    XGROUP CREATE @acked g 0 MKSTREAM;XREADGROUP GROUP g bob NOACK STREAMS @acked >
    XACKDEL @acked g ACKED IDS 1 0-1;XTRIM @acked MAXLEN ~ 5 DELREF
    XADD @deleted 0-1 n #;XADD @deleted * n #;XDELEX @deleted IDS 1 0-1";

/// The number of distinct key prefixes.
pub const PREFIXES: u32 = 12;

pub struct Workload {
    is_stopped: Arc<AtomicBool>,
    /// Locked while a step runs.
    step_lock: Arc<Mutex<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Workload {
    pub fn start(address: &str, is_cluster: bool, scripts: &[&'static str]) -> Self {
        let steps: Vec<_> = scripts.iter().flat_map(|script| script.trim().lines()).map(str::trim).collect();
        let (is_stopped, address) = (Arc::new(AtomicBool::new(false)), address.to_owned());
        let stop = Arc::clone(&is_stopped);
        let step_lock = Arc::<Mutex<()>>::default();
        let lock = Arc::clone(&step_lock);
        let thread = thread::spawn(move || {
            let (mut random, mut clients) = (ChaCha8Rng::seed_from_u64(1), Clients { address, open: BTreeMap::new() });
            let mut untried: BTreeSet<_> = steps.iter().collect();
            for step in steps.iter().cycle() {
                if stop.load(Ordering::Relaxed) && untried.is_empty() {
                    break;
                }
                let [first, second] = [0; 2].map(|_| random.gen_range(0..PREFIXES));
                let step_text =
                    step.replace('@', &format!("{{{first}}}")).replace('#', &random.gen_range(1..40).to_string());
                let guard = lock.lock().expect("the test has not failed");
                if clients.run(&step_text.replace('%', &format!("{{{}}}", if is_cluster { first } else { second }))) {
                    untried.remove(step);
                }
                drop(guard);
                thread::sleep(Duration::from_millis(1)); // deliberate delay: it bounds the rate
            }
        });
        Self { is_stopped, step_lock, thread: Some(thread) }
    }

    /// Runs `action` while no step does. A step's later commands fail if the keys of its earlier ones are deleted.
    pub fn between_steps(&self, action: impl FnOnce()) {
        let _guard = self.step_lock.lock().expect("the workload's commands are valid");
        action();
    }

    /// Returns once every step has run, and the last has ended.
    pub fn stop(mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        self.thread.take().expect("running").join().expect("the workload's commands are valid");
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }
}

struct Clients {
    address: String,
    open: BTreeMap<String, Client>,
}

impl Clients {
    /// Returns false if a cluster redirected the step, or could not serve it.
    fn run(&mut self, step: &str) -> bool {
        let client = self.open.entry(self.address.clone()).or_insert_with(|| connect(&self.address));
        let mut moved_to = None;
        let mut is_served = true;
        for command in step.split(';') {
            let Reply::Error(why) = client.ask(&command.split(' ').collect::<Vec<_>>()).expect("a reply") else {
                continue;
            };
            match why.split(' ').collect::<Vec<_>>()[..] {
                ["MOVED", _, to] => (moved_to, is_served) = (Some(to.to_owned()), false),
                ["ASK" | "TRYAGAIN" | "EXECABORT" | "CLUSTERDOWN" | "READONLY", ..] => is_served = false,
                ["BUSYGROUP", ..] => {}
                _ => assert!(!is_served || why.contains("equal or smaller"), "{command}: {why}"),
            }
        }
        let Some(address) = moved_to else { return is_served };
        self.address = address;
        self.run(step)
    }
}
