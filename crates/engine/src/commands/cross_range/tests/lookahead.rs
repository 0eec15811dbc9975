//! The number of round trips follows the depth of a script's dependencies, and guesses leave no trace.

use super::*;

fn eval(script: &str) -> Vec<String> {
    vec![format!("EVAL {} 0", script.replace(' ', "~"))]
}

fn integer(reply: i64) -> Reply {
    Reply::Array(vec![Reply::Integer(reply)])
}

#[track_caller]
fn assert_fails(reply: &Reply, cause: &str) {
    assert!(matches!(reply, Reply::Error(text) if text.contains(cause)), "{reply:?}");
}

#[test]
fn independent_writes_need_few_rounds() {
    let mesh = Mesh::default();
    let (replies, rounds) = mesh.exec_group(&[eval("for i=1,5000 do redis.call('set','k'..i,i) end return 1")]);
    assert_eq!(replies, [integer(1)]);
    assert!(rounds <= 15, "{rounds} rounds and pauses");
    assert_eq!(mesh.exec(&["INCR k5000"]), integer(5_001));
}

#[test]
fn a_long_computation_delays_guessing_but_does_not_end_it() {
    let script = "for i=1,1000000 do end for i=1,20000 do redis.call('set','k'..i,i) end return 1";
    let (replies, rounds) = Mesh::default().exec_group(&[eval(script)]);
    assert_eq!(replies, [integer(1)]);
    assert!(rounds <= 1_000, "{rounds} rounds and pauses");
}

#[test]
fn emptying_a_queue_of_jobs_needs_few_rounds() {
    let mesh = Mesh::default();
    mesh.exec(&eval("for i=1,1000 do redis.call('rpush','q',i) redis.call('set','job'..i,1) end"));
    let empty = "local n=0 while true do local id=redis.call('lpop','q') if not id then return n end \
                 n=n+redis.call('del','job'..id) end";
    let (replies, rounds) = mesh.exec_group(&[eval(empty)]);
    assert_eq!(replies, [integer(1_000)]);
    assert!(rounds <= 25, "{rounds} rounds and pauses");
    assert_eq!(mesh.exec(&["EXISTS q job1 job500 job1000"]), integer(0));
}

#[test]
fn a_script_that_deletes_in_batches_is_rarely_repeated() {
    let layout = Some(Layout { sharded: 1_024, total: 1_024, ..LAYOUT });
    let mesh = Mesh { layout, is_undisturbed: true, ..Mesh::default() };
    mesh.exec(&eval(
        "local k={} for i=1,12000 do k[i%200+1]='k'..i if i%200==0 then redis.call('sadd','tag',unpack(k)) end end",
    ));
    mesh.runs.set(0);
    let invalidate = "local c,n='0',0 repeat local r=redis.call('sscan','tag',c,'count',300) c=r[1] \
                      n=n+#r[2] redis.call('del','none',unpack(r[2])) until c=='0' return n";
    assert_eq!(mesh.exec(&eval(invalidate)), integer(12_000));
    assert!(mesh.runs.get() <= 10, "{} runs", mesh.runs.get());
}

#[test]
fn a_group_on_a_hot_key_needs_as_many_rounds_as_one_script() {
    let add =
        "local id=redis.call('incr','id') redis.call('hset','job'..id,'f',1) redis.call('lpush','wait',id) return id";
    for count in [1, 200] {
        let mesh = Mesh::default();
        mesh.exec(&["SET id 10"]);
        let (replies, rounds) = mesh.exec_group(&vec![eval(add); count]);
        assert_eq!(replies, (11..).take(count).map(integer).collect::<Vec<_>>());
        assert!(rounds <= 3, "{rounds} rounds for {count} scripts");
        assert_eq!(mesh.exec(&["EXISTS job1"]), integer(0), "a wrong guess was kept");
        assert_eq!(mesh.exec(&["LLEN wait"]), integer(count as i64));
    }
}

#[test]
fn a_chain_of_dependent_reads_is_followed_to_its_end() {
    let mesh = Mesh::default();
    mesh.exec(&eval("for i=1,2000 do redis.call('set','n'..i,i+1) end"));
    let follow =
        "local n=1 while true do local next=redis.call('get','n'..n) if not next then return n+0 end n=next end";
    assert_eq!(mesh.exec(&eval(follow)), integer(2_001));
}

#[test]
fn a_script_that_is_stopped_leaves_the_rest_of_its_group_alone() {
    let (mesh, limits) =
        (Mesh::default(), ScriptLimits { time: Some(std::time::Duration::from_millis(10)), ..Default::default() });
    let endless = "redis.call('set','b',1) while true do redis.call('incr','a') end";
    let replies = mesh.transact(&[exec(&["INCR a"]), exec(&eval(endless)), exec(&["INCR a"])], NOW, limits);
    assert_fails(&replies[1], "time limit");
    assert_eq!([&replies[0], &replies[2]], [&integer(1), &integer(2)]);
    assert_eq!(mesh.exec(&["EXISTS b"]), integer(0));
}

#[test]
fn the_limit_on_writes_counts_all_ranges_together() {
    let (mesh, limits) = (Mesh::default(), ScriptLimits { memory: 1 << 20, ..Default::default() });
    let write = |count| exec(&eval(&format!("for i=1,{count} do redis.call('set','k'..i,string.rep('x',1e5)) end")));
    assert_fails(&mesh.transact(&[write(12)], NOW, limits)[0], "limit of 1 MiB");
    assert_eq!(mesh.exec(&["EXISTS k1"]), integer(0));
    assert_eq!(mesh.transact(&[write(9)], NOW, limits), [Reply::Array(vec![Reply::Null])]);
}
