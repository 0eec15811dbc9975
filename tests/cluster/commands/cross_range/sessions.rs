//! Permissions, messages, closed connections and the cluster port.

use super::*;
use crate::mesh::until;

#[test]
fn a_user_reaches_no_forbidden_database_or_key() {
    let mesh = three_nodes();
    let setup = "ACL SETUSER u on nopass +@all ~a ~b ~c &* db=0,1;SELECT 2;SET a secret;SELECT 0;MSET a 1 d secret";
    expect(&mut connect(&mesh, 0), &[(setup, "OK OK OK OK OK")]);
    let client = &mut connect(&mesh, 0);
    expect(client, &[("AUTH u x", "OK")]);
    for line in ["SELECT 2", "MOVE a 2", "COPY a b DB 2", "SWAPDB 1 2", "RENAME d b", "SORT b BY d*"] {
        let arguments = line.split(' ').map(|word| format!("'{word}'")).collect::<Vec<_>>().join(",");
        let script = format!("EVAL \"return(redis.call({arguments}))\" 2 a b");
        for lines in
            [line.to_owned(), format!("MULTI;GET a;{line};EXEC"), script.clone(), format!("MULTI;{script};EXEC")]
        {
            let replies = pipeline(client, &lines);
            assert!(replies.contains("NOPERM") || replies.contains("ERR"), "{lines}: {replies}");
        }
    }
    let exchanges = [
        ("MULTI;MOVE a 1;SELECT 1;GET a;SELECT 0;EXEC", "[1 OK 1 OK]"),
        ("EVAL \"redis.call('SELECT',1)return(redis.call('MOVE','a',0))\" 0;GET a", "1 1"),
        ("EVAL \"redis.pcall('SELECT',2)return(redis.call('GET','a'))\" 0", "1"),
    ];
    expect(client, &exchanges);
    expect(&mut connect(&mesh, 1), &[("MGET b d;SELECT 2;MGET a b", "[nil secret] OK [secret nil]")]);
}

#[test]
fn messages_and_notifications_are_sent_once_and_only_on_commit() {
    let mesh = three_nodes();
    let (client, subscriber) = (&mut connect(&mesh, 0), &mut connect(&mesh, 1));
    expect(client, &[("CONFIG SET notify-keyspace-events EA", "OK")]);
    expect(subscriber, &[("PSUBSCRIBE *", "[psubscribe * 1]")]);
    let cases: [(&str, &[&str]); 7] = [
        ("WATCH c;SET c 1;MULTI;SET a 1;SET b 1;PUBLISH news lost;EXEC", &["0__:set c"]),
        ("MULTI;SET a 1;PUBLISH news one;SET b 1;EXEC", &["0__:set a", "0__:set b", "news one"]),
        (
            "EVAL \"redis.call('DEL','a','b')redis.call('PUBLISH','news','two')\" 1 a",
            &["0__:del a", "0__:del b", "news two"],
        ),
        ("RENAME c d", &["0__:rename_from c", "0__:rename_to d"]),
        ("MOVE d 1", &["0__:move_from d", "1__:move_to d"]),
        ("RPUSH a x;LMOVE a b LEFT LEFT", &["0__:del a", "0__:lpop a", "0__:lpush b", "0__:rpush a"]),
        ("PUBLISH news end", &["news end"]),
    ];
    for (lines, expected) in cases {
        pipeline(client, lines);
        let message = |_| receive(subscriber).replace("[pmessage * ", "").replace("__keyevent@", "").replace(']', "");
        let mut messages: Vec<String> = expected.iter().map(message).collect();
        messages.sort();
        assert_eq!(messages, expected, "{lines}");
    }
    expect(client, &[("MULTI;GET a;GET d;PUBLISH news 1;PUBLISH news 2;EXEC", "[nil nil 1 1]")]);
    assert_eq!([receive(subscriber), receive(subscriber)], ["[pmessage * news 1]", "[pmessage * news 2]"]);
}

#[test]
fn a_message_of_a_transaction_leaves_before_the_reply_and_reaches_every_node() {
    let mesh = three_nodes();
    let subscribers = &mut [0, 1, 2].map(|node| connect(&mesh, node));
    subscribers.iter_mut().for_each(|subscriber| expect(subscriber, &[("SUBSCRIBE news", "[subscribe news 1]")]));
    let (client, sent) = (&mut connect(&mesh, 0), ["[message news 1]", "[message news 2]"]);
    for (one, other) in [("a", "b"), ("b", "a")].repeat(50) {
        pipeline(client, &format!("MULTI;SET {one} 1;SET {other} 1;PUBLISH news 1;EXEC;PUBLISH news 2"));
        let received = subscribers.each_mut().map(|subscriber| [receive(subscriber), receive(subscriber)]);
        assert_eq!(received, [sent; 3]);
    }
}

#[test]
fn a_cached_key_is_invalidated_by_a_transaction() {
    let mesh = three_nodes();
    let (reader, listener) = (&mut connect(&mesh, 0), &mut connect(&mesh, 0));
    let id = pipeline(listener, "CLIENT ID");
    pipeline(listener, "SUBSCRIBE __redis__:invalidate");
    expect(reader, &[(&format!("CLIENT TRACKING ON REDIRECT {id}"), "OK")]);
    for key in ["a", "b"] {
        pipeline(reader, &format!("MULTI;GET {key};PING;EXISTS c;EXEC"));
        expect(&mut connect(&mesh, 1), &[("MULTI;SET a 1;SET b 1;EXEC", "[OK OK]")]);
        assert_eq!(receive(listener), format!("[message __redis__:invalidate [{key}]]"));
    }
}

#[test]
fn the_cluster_port_refuses_other_slots_unless_a_script_uses_them_undeclared() {
    let mesh = start_apart(plan(1, 1));
    let client = &mut Client::connect(&mesh.nodes[0].cluster, PATIENCE).expect("the node runs");
    let exchanges = [
        ("MSETNX a 1 b 1;RENAME a b;ZUNION 2 a b;SORT a STORE b", "CROSSSLOT CROSSSLOT CROSSSLOT CROSSSLOT"),
        ("BLPOP a b 0;WATCH a b;EVAL \"return(1)\" 2 a b", "CROSSSLOT CROSSSLOT CROSSSLOT"),
        ("MULTI;SET a 1;SET b 1;EXEC", "CROSSSLOT"),
        ("MULTI;SET a 1;SELECT 1;EXEC", "ERR EXECABORT"),
        ("DBSIZE", "0"),
        ("EVAL \"redis.call('SET','a',1)redis.call('SET','b',1)\" 1 a;GET a", "nil 1"),
        ("MULTI;INCR a;EVAL \"return(redis.call('INCR','b'))\" 1 a;EXEC", "[2 2]"),
        ("EVAL \"redis.call('FLUSHDB')\" 0;SET a 3;SET b 3;DBSIZE", "nil OK OK 2"),
    ];
    expect(client, &exchanges);
}

/// Sends the commands in one write on a new connection, and closes it without reading.
fn send_and_close(mesh: &Mesh, lines: &str) {
    send(&mut connect(mesh, 0), lines).expect("the node reads");
}

#[test]
fn the_commands_behind_any_barrier_run_after_the_client_has_closed() {
    let mesh = three_nodes();
    let client = &mut connect(&mesh, 1);
    let barriers = [
        "MULTI;SET a 1;SET b 1;EXEC",
        "PING;EVAL \"return(redis.call('MSET','a',1,'b',1))\" 0",
        "PING;MSETNX a 1 b 1;KEYS *;PUBLISH news 1",
        "PING;SCRIPT LOAD \"return(1)\";CONFIG SET hz 20",
    ];
    for barrier in barriers {
        (0..10).for_each(|_| send_and_close(&mesh, &format!("{barrier};LPUSH c x;{barrier};LPUSH c x")));
        until(barrier, PATIENCE, || pipeline(client, "LLEN c") == "20");
        expect(client, &[("DEL c", "1")]);
    }
}

#[test]
fn input_that_is_still_in_the_socket_runs_after_the_client_has_closed() {
    let mesh = start_apart(plan(1, 1));
    let (client, mut leaving) = (&mut connect(&mesh, 0), connect(&mesh, 0));
    expect(client, &[("CLIENT PAUSE 60000 WRITE", "OK")]);
    // The node reads nothing more while the pause holds the first write.
    send(&mut leaving, "PING;MSETNX a 1 b 1").expect("the node reads");
    assert_eq!(receive(&mut leaving), "PONG");
    send(&mut leaving, &["MSETNX a 1 b 1;INCR c"; 200].join(";")).expect("the socket has room");
    drop(leaving);
    expect(client, &[("CLIENT UNPAUSE", "OK")]);
    until("all commands have run", PATIENCE, || pipeline(client, "GET c") == "200");
}

#[test]
fn a_client_that_has_gone_ends_its_input_at_a_blocking_command_quit_or_a_protocol_error() {
    let mesh = start_apart(plan(1, 1));
    let client = &mut connect(&mesh, 0);
    for rest in ["BLPOP c 0;RPUSH c x", "QUIT;RPUSH c y", "*1;!;RPUSH c z"] {
        send_and_close(&mesh, &format!("MULTI;INCR a;INCR b;EXEC;{rest}"));
    }
    until("the transactions have run", PATIENCE, || pipeline(client, "GET a") == "3");
    let has_ended =
        |list: String| ["blpop", "rpush", "exec", "quit"].iter().all(|it| !list.contains(&format!("cmd={it}")));
    until("the sessions have ended", PATIENCE, || has_ended(pipeline(client, "CLIENT LIST")));
    expect(client, &[("LRANGE c 0 -1", "[]")]);
}

#[test]
fn a_client_that_only_stops_sending_gets_a_reply_to_every_command() {
    let mesh = start_apart(plan(1, 1));
    let client = &mut connect(&mesh, 0);
    send(client, "MSETNX a 1 b 1;MSETNX a 1 b 1;GET b").expect("the node reads");
    client.end().expect("the connection is open");
    assert_eq!([(); 3].map(|()| receive(client)), ["1", "0", "1"]);
    let client = &mut connect(&mesh, 0);
    expect(client, &[("RPUSH c x", "1")]);
    send(client, "BLPOP c 0;INCR b").expect("the node reads");
    client.end().expect("the connection is open");
    assert_eq!([(); 2].map(|()| receive(client)), ["[c x]", "2"]);
}
