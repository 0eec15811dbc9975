//! Scripts that reach many keys which they do not declare, in the patterns of job queues.

use super::bystander::with_bystander;
use super::{Size, connect, fill, texts, write_all};
use crate::client::{Client, Reply};
use crate::commands::cross_range::{expect, show};
use crate::mesh::Mesh;

const MIB: usize = 1 << 20;

/// As RQ's `Queue.empty()`: each key follows from the previous reply.
const EMPTY_QUEUE: &str = "
    local count = 0
    while true do
        local id = redis.call('LPOP', KEYS[1])
        if not id then return count end
        redis.call('DEL', 'job:' .. id)
        redis.call('DEL', 'job:' .. id .. ':dependents')
        count = count + 1
    end";

/// As BullMQ removes a job: a read decides whether the job's parent changes too.
const REMOVE_JOB: &str = "
    local function remove(id)
        local key = 'job:' .. id
        local parent = redis.call('HGET', key, 'parent')
        if parent then redis.call('SREM', parent, id) end
        redis.call('DEL', key, key .. ':logs', key .. ':dependencies', key .. ':processed', key .. ':failed')
    end";

/// As BullMQ's `drain()`.
const DRAIN_QUEUE: &str = "
    local ids = redis.call('LRANGE', KEYS[1], 0, -1)
    for _, id in ipairs(ids) do remove(id) end
    redis.call('LTRIM', KEYS[1], #ids, -1)
    return #ids";

/// As BullMQ finishes a job with `removeOnComplete: 10`.
const FINISH_JOB: &str = "
    if redis.call('LREM', KEYS[1], -1, ARGV[1]) == 0 then return redis.error_reply('ERR the job is not active') end
    redis.call('ZADD', KEYS[2], ARGV[1], ARGV[1])
    redis.call('HSET', 'job:' .. ARGV[1], 'result', 'done')
    for _, id in ipairs(redis.call('ZREVRANGE', KEYS[2], 10, -1)) do remove(id) end
    redis.call('XADD', KEYS[3], '*', 'completed', ARGV[1])
    return redis.call('ZREMRANGEBYRANK', KEYS[2], 0, -11)";

/// Runs a script beside the bystander. `arguments` begins with the number of keys.
fn eval(mesh: &Mesh, name: &str, source: &str, arguments: &str) -> Reply {
    let command: Vec<&str> = ["EVAL", source].into_iter().chain(arguments.split(' ')).collect();
    let mut client = connect(mesh, 0);
    with_bystander(mesh, name, || client.ask(&command).expect("a reply"))
}

fn count_keys(client: &mut Client, pattern: &str) -> usize {
    texts(&client.ask(&["KEYS", pattern]).expect("a reply")).len()
}

/// Creates the hashes `job:0` and so on. Every hundredth job is a member of the set `children`, and names it as its parent.
fn create_jobs(client: &mut Client, jobs: usize) {
    let job = |id: usize| match id % 100 {
        0 => format!("HSET job:{id} data x parent children;SADD children {id}"),
        _ => format!("HSET job:{id} data x"),
    };
    write_all(client, (0..jobs).map(job));
}

pub fn set_keys(mesh: &Mesh, size: Size) {
    let keys = size.pick(2_000, 100_000);
    let source = format!("for i=1,{keys} do redis.call('set','k'..i,1) end");
    assert_eq!(eval(mesh, &format!("a script sets {keys} keys"), &source, "0"), Reply::Null);
    let client = &mut connect(mesh, 1);
    assert_eq!(count_keys(client, "k*"), keys);
    expect(client, &[(&format!("MGET k0 k1 k{keys}"), "[nil 1 1]")]);
}

pub fn delete_by_pattern(mesh: &Mesh, size: Size) {
    let (client, keys) = (&mut connect(mesh, 1), size.pick(1_000, 50_000));
    write_all(client, (0..keys).map(|number| format!("SET cache:{number} x")).chain(["SET kept x".to_owned()]));
    let source = "local count = 0
        for _, key in ipairs(redis.call('KEYS', 'cache:*')) do count = count + redis.call('DEL', key) end
        return count";
    assert_eq!(eval(mesh, &format!("a script finds and deletes {keys} keys"), source, "0"), Reply::Integer(keys));
    expect(client, &[("KEYS cache:*;GET kept", "[] x")]);
}

pub fn empty_queue(mesh: &Mesh, size: Size) {
    let (client, jobs) = (&mut connect(mesh, 1), size.pick(100, 6_000));
    create_jobs(client, jobs);
    fill(client, "RPUSH wait", jobs, |id| id.to_string());
    let reply = eval(mesh, &format!("a script pops and deletes {jobs} jobs"), EMPTY_QUEUE, "1 wait");
    assert_eq!(reply, Reply::Integer(jobs as i64));
    expect(client, &[("EXISTS wait;KEYS job:*", "0 []")]);
}

pub fn drain_queue(mesh: &Mesh, size: Size) {
    let (client, jobs) = (&mut connect(mesh, 1), size.pick(250, 50_000));
    create_jobs(client, jobs);
    fill(client, "RPUSH wait", jobs, |id| id.to_string());
    let reply = eval(mesh, &format!("a script drains {jobs} jobs"), &[REMOVE_JOB, DRAIN_QUEUE].concat(), "1 wait");
    assert_eq!(reply, Reply::Integer(jobs as i64));
    expect(client, &[("EXISTS wait children;KEYS job:*", "0 []")]);
}

pub fn trim_backlog(mesh: &Mesh, size: Size) {
    let (client, backlog) = (&mut connect(mesh, 1), size.pick(250, 50_000));
    create_jobs(client, backlog + 1);
    fill(client, "ZADD completed", backlog, |id| format!("{id} {id}"));
    expect(client, &[(&format!("RPUSH active {backlog}"), "1")]);
    let (source, arguments) = ([REMOVE_JOB, FINISH_JOB].concat(), format!("3 active completed events {backlog}"));
    let reply = eval(mesh, &format!("a job finishes and trims {backlog} others"), &source, &arguments);
    assert_eq!(reply, Reply::Integer(backlog as i64 - 9));
    assert_eq!(count_keys(client, "job:*"), 10);
    expect(client, &[(&format!("LLEN active;ZCARD completed;XLEN events;HGET job:{backlog} result"), "0 10 1 done")]);
}

/// A script writes values of 1 MiB to all ranges, more than ten times `memory.max` in all.
///
/// The mesh must not have held much data before, because a process reports only its highest peak.
pub fn too_many_bytes(mesh: &Mesh, size: Size) {
    let (client, max_memory, values) = (&mut connect(mesh, 1), size.pick(32, 200) * MIB, size.pick(800, 4_000));
    expect(client, &[(&format!("CONFIG SET maxmemory {max_memory};SET big:1 old"), "OK OK")]);
    let peaks = || (0..mesh.nodes.len()).map(|node| mesh.peak_resident_bytes(node) as usize).collect::<Vec<_>>();
    let before = peaks();
    let source =
        format!("local value = string.rep('x', {MIB}) for i=1,{values} do redis.call('SET','big:'..i,value) end");
    let reply = eval(mesh, &format!("a script that writes {values} MiB is refused"), &source, "0");
    let code = show(std::slice::from_ref(&reply));
    assert!(matches!(reply, Reply::Error(_)) && ["ERR", "OOM"].contains(&code.as_str()), "{reply:?}");

    let growth: Vec<usize> =
        peaks().iter().zip(before).map(|(after, before)| after.saturating_sub(before) / MIB).collect();
    eprintln!("the peak resident memory of the nodes grew by {growth:?} MiB");
    // The script's changes exist at its coordinator, in messages and at the heads, and the allocator keeps freed pages.
    assert!(growth.iter().all(|growth| *growth <= 2 * max_memory / MIB + 128), "the nodes grew by {growth:?} MiB");
    expect(client, &[("KEYS big:*;GET big:1", "[big:1] old"), ("MSETNX big:2 x big:3 x", "1")]);
    expect(client, &[("CONFIG SET maxmemory 0", "OK")]);
}
