//! The workloads, in groups that each get new servers. `pattern` explains the placeholders.

use std::ops::Range;

/// A command that is sent once for each number. Its random numbers are below the last.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Fill {
    pub(super) line: String,
    pub(super) numbers: Range<u32>,
    pub(super) value_bytes: usize,
}

/// What a connection does with the workload's commands in one operation.
pub(super) enum Operation {
    /// Sends them together.
    Pipeline,
    /// Sends them on a new connection.
    Reconnect,
    /// Blocks until another connection has sent `wake`.
    Wait { wake: Fill },
    /// Repeats the `SCAN` until its cursor is zero.
    Scan,
    /// Reads and acknowledges its share of the entries of `produce`. Each entry counts as an operation.
    Consume { produce: Fill },
}

/// Further connections, which send one command before the round.
#[derive(Default)]
pub(super) struct Bystanders {
    pub(super) count: usize,
    pub(super) line: &'static str,
    /// The first so many get a message for each operation.
    pub(super) receivers: usize,
}

pub(super) struct Workload {
    pub(super) name: String,
    pub(super) operation: Operation,
    /// The commands. With a script, the first line has the arguments after its digest.
    pub(super) lines: Vec<String>,
    pub(super) script: Option<&'static str>,
    pub(super) connections: usize,
    pub(super) bystanders: Bystanders,
    /// The random numbers are below this.
    pub(super) keys: u32,
    pub(super) value_bytes: usize,
    /// What the servers need once.
    pub(super) data: Vec<Fill>,
    /// What they need before each round.
    pub(super) refill: Option<Fill>,
    /// The most in a round.
    pub(super) max_operations: u64,
}

impl Workload {
    fn clients(self, connections: usize) -> Self {
        Self { connections, ..self }
    }

    fn keys(self, keys: u32) -> Self {
        Self { keys, ..self }
    }

    fn bytes(self, value_bytes: usize) -> Self {
        Self { value_bytes, ..self }
    }

    fn on(self, data: &[Fill]) -> Self {
        Self { data: data.to_vec(), ..self }
    }

    fn by(self, operation: Operation) -> Self {
        Self { operation, ..self }
    }

    fn beside(self, count: usize, line: &'static str, receivers: usize) -> Self {
        Self { bystanders: Bystanders { count, line, receivers }, ..self }
    }
}

/// A workload of 50 connections, whose commands are separated by semicolons.
fn work(name: &str, commands: &str) -> Workload {
    Workload {
        name: name.to_owned(),
        operation: Operation::Pipeline,
        lines: commands.split("; ").map(str::to_owned).collect(),
        script: None,
        connections: 50,
        bystanders: Bystanders::default(),
        keys: 1_000,
        value_bytes: 64,
        data: Vec::new(),
        refill: None,
        max_operations: u64::MAX,
    }
}

fn script(name: &str, source: &'static str, arguments: &str) -> Workload {
    Workload { script: Some(source), ..work(name, arguments) }
}

fn fill(line: &str, numbers: Range<u32>, value_bytes: usize) -> Fill {
    Fill { line: line.to_owned(), numbers, value_bytes }
}

fn once(line: &str) -> Fill {
    fill(line, 0..1, 0)
}

/// A thousand hashes with so many fields each.
fn hashes(prefix: &str, fields: usize, value_bytes: usize) -> Fill {
    let fields: String = (0..fields).map(|number| format!(" field:{number} <v>")).collect();
    fill(&format!("HSET {prefix}:<i>{fields}"), 0..1_000, value_bytes)
}

fn strings(count: u32) -> Fill {
    fill("SET key:<i> <v>", 0..count, 64)
}

fn queue() -> Fill {
    fill("RPUSH queue <i>", 0..1_000, 0)
}

pub(super) fn groups() -> [(&'static str, Vec<Workload>); 9] {
    [
        ("values", values()),
        ("cache", cache()),
        ("hashes and lists", hashes_and_lists()),
        ("sets", sets()),
        ("streams", streams()),
        ("strings and keys", strings_and_keys()),
        ("keyspace", keyspace()),
        ("scripts", scripts()),
        ("clients", clients()),
    ]
}

fn values() -> Vec<Workload> {
    let mut workloads = Vec::new();
    for (kilobytes, keys, clients) in [(1, 20_000, 50), (16, 2_000, 50), (256, 128, 8)] {
        let data = [fill(&format!("SET {kilobytes}:<i> <v>"), 0..keys, kilobytes << 10)];
        for (name, value) in [("SET", " <v>"), ("GET", "")] {
            let workload = work(&format!("{name} of {kilobytes} KiB"), &format!("{name} {kilobytes}:<n>{value}"));
            workloads.push(workload.on(&data).keys(keys).clients(clients).bytes(kilobytes << 10));
        }
    }
    workloads
}

fn cache() -> Vec<Workload> {
    let set = |name: &str| work(name, "SET page:<n> <v> EX 3600").bytes(1 << 10);
    let full = |policy: &str| {
        let limit = once(&format!("CONFIG SET maxmemory 32mb maxmemory-policy {policy}"));
        let pages = fill(&format!("SET {policy}:<i> <v> EX 3600"), 0..40_000, 1 << 10);
        set(&format!("SET in a full cache, {policy}")).keys(u32::MAX).on(&[limit, pages])
    };
    let parts = [fill("SET part:<i> <v>", 0..1_000, 1 << 10)];
    vec![
        set("SET with EX").keys(10_000),
        work("GET and SET in a pipeline", "GET key:<n>; SET key:<n> <v>").keys(20_000).on(&[strings(20_000)]),
        work("MGET of 100", &format!("MGET{}", " part:<n>".repeat(100))).on(&parts).clients(8).bytes(1 << 10),
        full("allkeys-lru"),
        full("volatile-ttl"),
    ]
}

fn hashes_and_lists() -> Vec<Workload> {
    const BACKLOG: u32 = 15_000;
    let users = [hashes("user", 10, 24)];
    let backlog = Some(fill("RPUSH backlog <i>", 0..BACKLOG, 0));
    let fetch = work("BRPOP from a backlog", "BRPOP urgent backlog 0");
    let wake = fill("LPUSH work <v>", 0..20, 500);
    vec![
        work("HGETALL of 10", "HGETALL user:<n>").on(&users),
        work("HGETALL of 50", "HGETALL object:<n>").on(&[hashes("object", 50, 40)]),
        work("HINCRBY", "HINCRBY user:<n> visits 1").on(&users),
        work("HSETEX", "HSETEX tokens:<n> EX 3600 FIELDS 1 <n> <v>").keys(100),
        work("LRANGE of 100", "LRANGE list 50000 50099").on(&[fill("RPUSH list <i>", 0..100_000, 0)]),
        work("LPUSH and LTRIM", "LPUSH feed:<k> <v>; LTRIM feed:<k> 0 99").keys(20),
        work("LREM in 1,000 and RPUSH", "LREM queue 1 <k>; RPUSH queue <k>").on(&[queue()]),
        Workload { refill: backlog, max_operations: BACKLOG.into(), ..fetch },
        work("BRPOP that waits for LPUSH", "BRPOP urgent work 0").clients(20).by(Operation::Wait { wake }),
    ]
}

fn sets() -> Vec<Workload> {
    let members = |command: &str, numbers| fill(&format!("{command} member:<i>"), numbers, 0);
    let small = [members("SADD first", 0..1_000), members("SADD second", 500..1_500)];
    let ids = [fill("SADD ids:1 <I>", 0..500, 0), fill("SADD ids:2 <I>", 250..750, 0)];
    let board = [members("ZADD board <n>", 0..100_000)];
    let days = [members("ZADD monday <n>", 0..30_000), members("ZADD tuesday <n>", 15_000..45_000)];
    let places = [fill("GEOADD places 13.<N> 52.<N> place:<i>", 0..50_000, 0)];
    let nearby = "GEOSEARCH places FROMLONLAT 13.5 52.5 BYRADIUS 3 km ASC COUNT 20 WITHDIST";
    vec![
        work("SMEMBERS of 1,000", "SMEMBERS first").on(&small).clients(8),
        work("SINTER of 500 numbers", "SINTER ids:1 ids:2").on(&ids).clients(8),
        work("SRANDMEMBER of 20", "SRANDMEMBER many 20").on(&[members("SADD many", 0..30_000)]),
        work("SINTERSTORE of 1,000", "SINTERSTORE common first second").on(&small).clients(2),
        work("ZINCRBY in 100,000", "ZINCRBY board 1000 member:<n>").on(&board).keys(100_000),
        work("ZREVRANK", "ZREVRANK board member:<n>").on(&board).keys(100_000),
        work("ZRANGEBYSCORE of 100", "ZRANGEBYSCORE board <n> +inf WITHSCORES LIMIT 0 100").on(&board).keys(90_000),
        work("ZADD of 100", &format!("ZADD board{}", " <n> member:<n>".repeat(100)))
            .on(&board)
            .keys(100_000)
            .clients(4),
        work("ZUNIONSTORE of 30,000", "ZUNIONSTORE total 2 monday tuesday").on(&days).clients(1),
        work("SORT of 1,000", "SORT numbers LIMIT 0 20").on(&[fill("RPUSH numbers <N>", 0..1_000, 0)]).clients(4),
        work("GEOSEARCH", nearby).on(&places).clients(8),
    ]
}

fn streams() -> Vec<Workload> {
    let events = [fill("XADD events * type click body <v>", 0..10_000, 100)];
    let produce = fill("XADD jobs MAXLEN ~ 10000 * body <v>", 0..100, 200);
    let consume = work("XADD, XREADGROUP and XACK", "XREADGROUP GROUP workers <I> COUNT 10 STREAMS jobs >");
    vec![
        work("XADD with MAXLEN", "XADD events MAXLEN ~ 10000 * type click body <v>").on(&events).bytes(100),
        work("XRANGE of 100", "XRANGE events - + COUNT 100").on(&events).clients(8),
        consume.on(&[once("XGROUP CREATE jobs workers $ MKSTREAM")]).clients(10).by(Operation::Consume { produce }),
    ]
}

fn strings_and_keys() -> Vec<Workload> {
    let bitmap = [fill("SET bits <v>", 0..1, 1 << 20), once("SETBIT bits 8388608 1")];
    let other_bitmap = [fill("SET other <v>", 0..1, 1 << 20)];
    let day = |day: u32| fill(&format!("PFADD day:{day} <i>"), day * 5_000..day * 5_000 + 20_000, 0);
    let week: Vec<Fill> = (0..7).map(day).collect();
    let hash = [fill("HSET hash field:<i> <v>", 0..10_000, 40)];
    let rebuild = format!("RPUSH next{}; ", " member:<n>".repeat(500)).repeat(40) + "RENAME next current";
    let bits = ["SETBIT bits <N> 0; SETBIT bits <N> 1"; 25].join("; ");
    vec![
        work("APPEND", "APPEND log:<n> <v>").keys(10),
        work("50 times SETBIT in 1 MiB", &bits).on(&bitmap).keys(8 << 20).clients(1),
        work("BITCOUNT of 1 MiB", "BITCOUNT bits").on(&bitmap).clients(2),
        work("BITOP of 1 MiB", "BITOP AND both bits other").on(&[&bitmap[..], &other_bitmap].concat()).clients(1),
        work("PFADD, sparse", "PFADD visitors:<n> <n>"),
        work("PFCOUNT", "PFCOUNT day:0").on(&week),
        work("PFCOUNT of 7", "PFCOUNT day:0 day:1 day:2 day:3 day:4 day:5 day:6").on(&week).clients(4),
        work("PFMERGE of 7", "PFMERGE week day:0 day:1 day:2 day:3 day:4 day:5 day:6").on(&week).clients(4),
        work("COPY of 10,000", "COPY hash copy REPLACE").on(&hash).clients(1),
        work("RPUSH of 20,000 and RENAME", &rebuild).clients(1),
    ]
}

fn keyspace() -> Vec<Workload> {
    let keys = [strings(20_000)];
    let scan = |name, line| work(name, line).clients(1).by(Operation::Scan);
    vec![
        work("INFO", "INFO").on(&keys).clients(4),
        work("DBSIZE", "DBSIZE").on(&keys).clients(4),
        scan("SCAN of 20,000", "SCAN 0").on(&keys),
        scan("SCAN with MATCH in 200,000", "SCAN 0 MATCH key:00000000012* COUNT 1000").on(&[strings(200_000)]),
    ]
}

const TOKEN_BUCKET: &str = "
local time = redis.call('TIME')
local now = time[1] + time[2] / 1e6
local rate, capacity = tonumber(ARGV[1]), tonumber(ARGV[2])
local bucket = redis.call('HMGET', KEYS[1], 'tokens', 'updated')
local elapsed = now - (tonumber(bucket[2]) or now)
local tokens = math.min(capacity, (tonumber(bucket[1]) or capacity) + elapsed * rate)
local taken = tokens >= 1 and 1 or 0
redis.call('HSET', KEYS[1], 'tokens', tokens - taken, 'updated', now)
redis.call('EXPIRE', KEYS[1], 60)
return {taken, math.floor(tokens)}";

/// Adds a job, runs it and keeps the last hundred, as a queue library does.
const JOB: &str = "
local prefix = KEYS[1]
local options = cmsgpack.unpack(cmsgpack.pack({attempts = 3, backoff = {kind = 'fixed', delay = 1000}}))
local id = redis.call('INCR', prefix .. 'id')
redis.call('HSET', prefix .. id, 'name', 'mail', 'data', ARGV[1], 'options', cjson.encode(options))
redis.call('LPUSH', prefix .. 'waiting', id)
redis.call('XADD', prefix .. 'events', 'MAXLEN', '~', 10000, '*', 'event', 'added', 'job', id)
redis.call('RPOPLPUSH', prefix .. 'waiting', prefix .. 'active')
redis.call('SET', prefix .. 'lock:' .. id, 'token', 'PX', 30000)
redis.call('HINCRBY', prefix .. id, 'attempts', 1)
local job = redis.call('HGETALL', prefix .. id)
redis.call('DEL', prefix .. 'lock:' .. id, prefix .. (id - 100))
redis.call('LREM', prefix .. 'active', -1, id)
redis.call('ZADD', prefix .. 'done', id, id)
redis.call('ZREMRANGEBYRANK', prefix .. 'done', 0, -101)
return job";

const MANY_CALLS: &str = "
local bytes = 0
for _ = 1, 100 do bytes = bytes + #redis.call('HGET', KEYS[1], 'field:7') end
return bytes";

const EDIT_JSON: &str = "
local customer = cjson.decode(redis.call('GET', KEYS[1]))
customer.visits = customer.visits + 1
return #cjson.encode(customer)";

fn scripts() -> Vec<Workload> {
    let order =
        |number| format!(r#"{{"sku":"{number:012}","count":{number},"price":{number}.99,"tags":["new","sale"]}}"#);
    let orders: Vec<String> = (0..30).map(order).collect();
    let customer = once(&format!(r#"SET customer {{"id":7,"visits":0,"orders":[{}]}}"#, orders.join(",")));
    let long_reply = "return redis.call('LRANGE', KEYS[1], 0, -1)";
    vec![
        script("A token bucket", TOKEN_BUCKET, "1 bucket:<n> 10 100"),
        script("A job of a queue", JOB, "1 mail: <v>").bytes(500),
        script("100 calls", MANY_CALLS, "1 user:<n>").on(&[hashes("user", 10, 24)]).clients(8),
        script("A reply of 1,000 elements", long_reply, "1 queue").on(&[queue()]).clients(8),
        script("cjson on 2 kB", EDIT_JSON, "1 customer").on(&[customer]).clients(8),
    ]
}

fn clients() -> Vec<Workload> {
    let publish = |name| work(name, "PUBLISH room:0:chat <v>").bytes(200);
    let subscriptions = ["SUBSCRIBE <k>; UNSUBSCRIBE <k>"; 25].join("; ");
    let reconnect = work("Connect, GET and close", "GET key:<n>").clients(10).by(Operation::Reconnect);
    vec![
        publish("PUBLISH to 1").beside(1, "SUBSCRIBE room:0:chat", 1),
        publish("PUBLISH to 500").beside(500, "SUBSCRIBE room:0:chat", 500).clients(4),
        publish("PUBLISH beside 500 patterns").beside(500, "PSUBSCRIBE room:<I>:*", 1),
        work("25 times SUBSCRIBE and UNSUBSCRIBE", &subscriptions).clients(1),
        Workload { max_operations: 3_000, ..reconnect },
        work("GET beside 5,000 idle connections", "GET key:<n>").beside(5_000, "PING", 0),
    ]
}
