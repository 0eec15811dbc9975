//! A restricted user learns nothing of the keys, channels, clients and scripts of others, by any command or console route.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;

use keyval_dispatch::{Flags, Spec, TABLE, Work};
use keyval_types::Slot;
use serde_json::{Value, json};

use super::{PATIENCE, call, connect, expect, log_in, mesh_of, show};
use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Plan, until};
use crate::observing::console::Http;

const SECRET: &str = "layoffs";

/// The users that must not see [`SECRET`]: the one that the manual recommends for the console, and the widest.
const RESTRICTED: [(&str, &str); 2] =
    [("viewer", "%R~shop:* +@read +select +mesh -@admin"), ("widest", "~shop:* &shop:* +@all -@admin")];

/// These commands remove what was planted, so they are tried last.
const DESTRUCTIVE: [&str; 6] = ["flushall", "flushdb", "swapdb", "function|flush", "script|flush", "ft.dropindex"];

/// The source in which the console registers its API.
const API: &str = include_str!("../../../../src/actors/console/api/mod.rs");

const RUN_ARGUMENTS: &str = "return redis.pcall(unpack(ARGV))";

fn ask(client: &mut Client, arguments: &[&str]) -> String {
    let reply = client.ask(arguments).expect("a reply");
    assert!(!matches!(reply, Reply::Error(_)), "{arguments:?}: {reply:?}");
    show(reply)
}

/// Runs commands that semicolons separate, none of which may fail. Returns the last reply.
fn run(client: &mut Client, lines: &str) -> String {
    let mut reply = String::new();
    for line in lines.split(';') {
        reply = ask(client, &line.split(' ').collect::<Vec<_>>());
    }
    reply
}

fn report(client: &mut Client, line: &str) -> Value {
    serde_json::from_str(&call(client, line)).unwrap_or_default()
}

fn has_secret(text: &str) -> bool {
    text.to_lowercase().contains(SECRET)
}

/// What leads to the secret without containing it.
struct Clues {
    /// The range of the learned group.
    range: u64,
    incidents: Vec<u64>,
    script: String,
}

/// Runs a job queue until the mesh has learned its group, and returns the group's range.
fn learn_group(admin: &mut Client) -> u64 {
    let mut group = Value::Null;
    let mut job = 0;
    until("a group is learned", 2 * PATIENCE, || {
        for _ in 0..10 {
            job += 1;
            let queue = format!("bull:{SECRET}");
            run(admin, &format!("MULTI;INCR {queue}:id;HSET {queue}:{job} state new;LPUSH {queue}:wait {job};EXEC"));
            run(admin, &format!("MULTI;RPOP {queue}:wait;DEL {queue}:{job};INCR {queue}:done;EXEC"));
        }
        group = report(admin, "MESH GROUP LIST")["groups"][0].clone();
        group["state"] == "settled"
    });
    let name = group["name"].as_str().expect("a name");
    assert!(has_secret(name), "{group}");
    run(admin, &format!("MESH MEMORY SET GROUP {name} LIMIT 64mb"));
    group["range"].as_u64().expect("a range")
}

/// Causes a burst of errors, slow commands and a flush, and returns the ids of their incidents.
fn open_incidents(admin: &mut Client) -> Vec<u64> {
    let key = format!("{SECRET}:plan");
    let find = |admin: &mut Client, title: &str| {
        let incidents = report(admin, "MESH INCIDENTS")["incidents"].as_array().cloned().unwrap_or_default();
        let is_wanted = |it: &&Value| it["title"].to_string().contains(title) && has_secret(&it["worst"].to_string());
        incidents.iter().find(is_wanted).and_then(|incident| incident["id"].as_u64())
    };
    let failing = format!("return redis.error_reply('{SECRET} are coming')");
    for _ in 0..300 {
        admin.ask(&["EVAL", &failing, "1", &key]).expect("a reply");
    }
    run(admin, "SELECT 1;SET scratch 1;FLUSHDB;SELECT 0");
    let slow = format!("local start = os.clock() while os.clock() < start + 0.3 do end return '{SECRET}'");
    until("slow commands are an incident", PATIENCE, || {
        ask(admin, &["EVAL", &slow, "1", &key]);
        find(admin, "slow").is_some()
    });
    let titles = [SECRET, "flushed", "slow"];
    until("all incidents are recorded", PATIENCE, || titles.iter().all(|title| find(admin, title).is_some()));
    titles.iter().filter_map(|title| find(admin, title)).collect()
}

fn plant(admin: &mut Client) -> Clues {
    run(admin, &format!("CLIENT SETNAME {SECRET};CLIENT SETINFO LIB-NAME {SECRET};SET shop:1 public"));
    run(admin, &format!("SET {SECRET}:plan {SECRET};HSET staff:1 tag {SECRET};SET {SECRET}:{{tag}} {SECRET}"));
    run(admin, &format!("FT.CREATE staff PREFIX 1 staff: SCHEMA tag TAG;FT.CREATE {SECRET} SCHEMA tag TAG"));
    let library = format!("#!lua name={SECRET}\nredis.register_function('{SECRET}', function() return 1 end)");
    ask(admin, &["FUNCTION", "LOAD", &library]);
    let script = ask(admin, &["SCRIPT", "LOAD", &format!("return redis.call('GET', '{SECRET}:plan')")]);
    let incidents = open_incidents(admin);
    // On a busy machine, later commands displace these entries.
    for line in ["SLOWLOG GET -1", "MESH SLOWLOG 128"] {
        assert!(has_secret(&run(admin, line)), "{line}");
    }
    Clues { range: learn_group(admin), incidents, script }
}

/// Whether a command names its keys or is an administrator's, so that neither other arguments nor the port can change what it shows.
fn is_plain(spec: &Spec) -> bool {
    spec.flags.has(Flags::ADMIN) || matches!(spec.work, Work::Data(_, command) if command.is_keyed())
}

/// The arguments with which a command is tried.
fn argument_lists(spec: &Spec, clues: &Clues) -> Vec<Vec<String>> {
    let Clues { range, incidents, script } = clues;
    let slot = Slot::of_key(b"{tag}").0;
    let ids: String = incidents.iter().map(|id| format!("{id},")).collect();
    let tails = match spec.flags {
        // A failed login is delayed, and most of the other arguments would be long timeouts.
        flags if flags.has(Flags::NO_AUTH) => String::new(),
        flags if flags.has(Flags::BLOCKING) => "shop:list 0.001,0.001 1 shop:list LEFT,STREAMS staff:1 0".into(),
        _ if is_plain(spec) => "shop:1,staff:1,shop:1 BY * GET *".into(),
        _ => format!(
            "{ids},*,0,0 COUNT 10000,{slot} 1,everything,WITHCODE,LIST,{script},range:{range},node-1,node-2,shop:1,\
             shop:1 BY * GET *,staff:1,staff,staff *,staff tag"
        ),
    };
    let complete = |tail: &str| {
        let mut arguments: Vec<String> = spec.name.split('|').chain(tail.split_whitespace()).map(Into::into).collect();
        let missing = (spec.arity.unsigned_abs() as usize).saturating_sub(arguments.len());
        arguments.extend(vec!["shop:1".to_owned(); missing]);
        arguments
    };
    let lists: BTreeSet<_> =
        tails.split(',').chain([""]).map(complete).filter(|arguments| spec.takes(arguments.len())).collect();
    assert!(!lists.is_empty(), "{} is never tried", spec.name);
    lists.into_iter().collect()
}

/// All that a new connection of a user receives for these commands.
fn transcript(address: &str, user: &str, commands: Vec<Vec<&str>>) -> String {
    let mut input = String::new();
    for command in [vec![vec!["AUTH", user, "p"]], commands, vec![vec!["QUIT"]]].concat() {
        input += &format!("*{}\r\n", command.len());
        input.extend(command.iter().map(|argument| format!("${}\r\n{argument}\r\n", argument.len())));
    }
    let mut stream = TcpStream::connect(address).expect("the node listens");
    stream.set_read_timeout(Some(PATIENCE)).expect("a socket");
    stream.write_all(input.as_bytes()).expect("sent");
    let mut output = Vec::new();
    stream.read_to_end(&mut output).unwrap_or_else(|error| panic!("{input:?}: {error}"));
    let output = String::from_utf8_lossy(&output).into_owned();
    assert!(output.starts_with("+OK\r\n") && output.ends_with("+OK\r\n"), "{input:?}: {output}");
    output
}

/// Tries the chosen commands of the table alone, in a transaction and in a script, on both kinds of port. Returns those that show the secret.
fn leaking_commands(mesh: &Mesh, user: &str, clues: &Clues, is_chosen: impl Fn(&Spec) -> bool) -> BTreeSet<String> {
    let table = TABLE.iter().flat_map(|spec| std::iter::once(*spec).chain(spec.subcommands));
    let mut leaks = BTreeSet::new();
    for spec in table.filter(|spec| !matches!(spec.work, Work::Subcommands) && is_chosen(spec)) {
        let lists = argument_lists(spec, clues);
        let alone: Vec<Vec<&str>> = lists.iter().map(|list| list.iter().map(String::as_str).collect()).collect();
        let queued = alone.iter().flat_map(|command| [vec!["MULTI"], command.clone(), vec!["EXEC"]]).collect();
        let scripted = alone.iter().map(|command| [&["EVAL", RUN_ARGUMENTS, "0"], &command[..]].concat()).collect();
        for (route, commands) in [("", alone), (" in MULTI", queued), (" in a script", scripted)] {
            let addresses = [&mesh.nodes[0].client, &mesh.nodes[0].cluster, &mesh.nodes[1].cluster];
            for address in &addresses[..if is_plain(spec) { 1 } else { addresses.len() }] {
                if has_secret(&transcript(address, user, Vec::clone(&commands))) {
                    leaks.insert(format!("{}{route}", spec.name));
                }
            }
        }
    }
    leaks
}

/// Tries every path of the API on every node. Returns those that show the secret.
fn leaking_routes(mesh: &Mesh, user: &str, clues: &Clues) -> BTreeSet<String> {
    let paths = API.split("(\"/").skip(1).map(|rest| format!("/api/{}", &rest[..rest.find('"').expect("a literal")]));
    let paths: Vec<String> = paths.collect();
    assert_eq!(paths.len(), API.matches(".service(").count(), "a route is registered in another way");
    let mut queries: Vec<String> = clues.incidents.iter().map(|id| format!("id={id}")).collect();
    queries.push(format!("what=range:{}&node=node-1&key=staff:1&index=staff&query=*&row=0&cell=1", clues.range));
    queries.push("what=node-1&node=node-2&key=shop:1&slowest=true".into());
    let mut leaks = BTreeSet::new();
    for node in 0..mesh.nodes.len() {
        let http = Http::of(mesh, node).logged_in(&format!("{user}:p"));
        for path in &paths {
            let mut responses: Vec<_> = queries.iter().map(|query| http.get(&format!("{path}?{query}"))).collect();
            responses.push(http.post(path, &json!({ "key": "shop:none" })));
            assert!(responses.iter().all(|it| it.status != 401 && !it.body.contains("no such path")), "{responses:?}");
            if responses.iter().any(|response| has_secret(&response.body)) {
                leaks.insert(path.clone());
            }
        }
    }
    leaks
}

#[track_caller]
fn assert_includes(found: &BTreeSet<String>, expected: &str) {
    let missing: Vec<&str> = expected.split(',').filter(|name| !found.contains(*name)).collect();
    assert!(missing.is_empty(), "{missing:?} do not show the secret; {found:?} do");
}

#[test]
fn no_command_route_or_metric_shows_a_restricted_user_the_secret_of_others() {
    let mesh = mesh_of(Plan::of(2, 1).spread(), 2);
    let mut admin = connect(&mesh, 0);
    let mut subscriber = connect(&mesh, 0);
    run(&mut subscriber, &format!("SUBSCRIBE {SECRET};SSUBSCRIBE {SECRET}"));
    let clues = plant(&mut admin);
    for (name, rules) in RESTRICTED.into_iter().chain([("owner", "~* &* +@all -@admin"), ("admin", "~* &* +@all")]) {
        run(&mut admin, &format!("ACL SETUSER {name} on >p {rules}"));
        (0..2).for_each(|node| drop(log_in(&mesh, node, &format!("{name} p"))));
    }
    // `RESET` logs a connection in as the default user.
    run(&mut admin, "ACL SETUSER default >root");
    until("the other node has the password", PATIENCE, || call(&mut connect(&mesh, 1), "PING").starts_with("NOAUTH"));

    let mut leaks = Vec::new();
    let metrics = || [0, 1].map(|node| mesh.metrics(node)).concat();
    until("the metrics have the group", PATIENCE, || {
        ["keyval_group_keys{", "keyval_scope_bytes{scope=\"group:"].iter().all(|name| metrics().contains(name))
    });
    leaks.extend(metrics().lines().filter(|line| has_secret(line)).map(|line| format!("/metrics: {line}")));
    let is_harmless = |spec: &Spec| !DESTRUCTIVE.contains(&spec.name);
    for (user, _) in RESTRICTED {
        let found = &leaking_routes(&mesh, user, &clues) | &leaking_commands(&mesh, user, &clues, is_harmless);
        leaks.extend(found.iter().map(|place| format!("{user}: {place}")));
    }

    assert!(leaks.is_empty(), "{leaks:#?}");

    // The secret is still there, and the same attempts find it for those who may see it.
    for line in ["CLIENT LIST", "MESH INCIDENTS", "MESH WATCH"] {
        assert!(has_secret(&run(&mut admin, line)), "{line}");
    }
    let routes = "/api/events,/api/explain,/api/incidents,/api/map,/api/groups,/api/keys,/api/value,\
        /api/indexes,/api/search";
    assert_includes(&leaking_routes(&mesh, "admin", &clues), routes);
    let commands = "keys,keys in MULTI,keys in a script,scan,scan in MULTI,scan in a script,cluster|getkeysinslot,\
        pubsub|channels,pubsub|channels in MULTI,pubsub|channels in a script,pubsub|shardchannels,function|list,\
        function|dump,script|show,info,info in a script,mesh|watch,mesh|explain,mesh|map,mesh|incidents,ft.search,hgetall";
    let is_listed = |spec: &Spec| commands.split(',').any(|name| name == spec.name);
    assert_includes(&leaking_commands(&mesh, "owner", &clues, is_listed), commands);

    for (user, _) in RESTRICTED {
        let found = leaking_commands(&mesh, user, &clues, |spec| !is_harmless(spec));
        leaks.extend(found.iter().map(|place| format!("{user}: {place}")));
    }
    assert!(leaks.is_empty(), "{leaks:#?}");
}

fn sorted(reply: &str) -> String {
    reply.split(' ').collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>().join(" ")
}

#[test]
fn listings_have_all_keys_of_the_user_and_no_others() {
    for plan in [Plan::of(2, 2), Plan::of(2, 1).spread()] {
        let mesh = mesh_of(plan, 2);
        let mut admin = connect(&mesh, 0);
        run(&mut admin, "ACL SETUSER app on >p %R~shop:r* %W~shop:w* +@all -@admin (~other:1 db=1)");
        let others: String = (0..3_000).map(|number| format!(" other:{number} v")).collect();
        run(&mut admin, &format!("MSET shop:r v shop:w v{others};SELECT 1;MSET shop:r v other:1 v other:2 v"));
        for node in 0..2 {
            let mut app = log_in(&mesh, node, "app p");
            for (database, keys) in [(0, "shop:r shop:w"), (1, "other:1 shop:r")] {
                run(&mut app, &format!("SELECT {database}"));
                for (command, expected) in [("KEYS *", keys.to_owned()), ("SCAN 0 COUNT 10000", format!("0 {keys}"))] {
                    assert_eq!(sorted(&run(&mut app, command)), expected);
                    assert_eq!(sorted(&run(&mut app, &format!("MULTI;{command};EXEC"))), expected);
                    let script = format!("EVAL return(redis.call(unpack(ARGV))) 0 {command}");
                    assert_eq!(sorted(&run(&mut app, &script)), expected);
                }
                let key = run(&mut app, "RANDOMKEY");
                assert!(keys.split(' ').any(|own| own == key), "{key}");
                assert!(run(&mut app, "MULTI;RANDOMKEY;EXEC").starts_with("NOPERM"));
                expect(&mut app, "EVAL return(redis.pcall('randomkey')) 0", "NOPERM");
            }
            // Each listing goes by its own database, and the replies around it stay as they are.
            let mixed = "MULTI;ECHO a;GET shop:r;KEYS other*;SELECT 0;KEYS other*;GET shop:r;EXEC";
            assert_eq!(run(&mut app, mixed), "a v other:1 OK  v");
            app.send_lines(&["GET shop:r", "KEYS *r", "GET shop:r", "KEYS o*", "GET shop:r"].map(String::from))
                .unwrap();
            assert_eq!([(); 5].map(|()| show(app.reply().unwrap())), ["v", "shop:r", "v", "", "v"]);
        }
    }
}

#[test]
fn notifications_and_broadcast_invalidations_name_only_the_keys_of_the_user() {
    let mesh = mesh_of(Plan::of(1, 1), 1);
    let mut admin = connect(&mesh, 0);
    run(&mut admin, "CONFIG SET notify-keyspace-events KEA;ACL SETUSER app on >p ~shop:* &* +@all -@admin");
    let [mut notified, mut invalidated, mut tracking] = [(); 3].map(|()| log_in(&mesh, 0, "app p"));
    run(&mut notified, "PSUBSCRIBE __key*");
    let id = run(&mut invalidated, "CLIENT ID");
    run(&mut invalidated, "SUBSCRIBE __redis__:invalidate");
    run(&mut tracking, &format!("CLIENT TRACKING ON BCAST REDIRECT {id}"));
    run(&mut admin, &format!("SET {SECRET} v;SET shop:1 v"));
    assert_eq!(show(notified.reply().unwrap()), "pmessage __key* __keyspace@0__:shop:1 set");
    assert_eq!(show(notified.reply().unwrap()), "pmessage __key* __keyevent@0__:set shop:1");
    assert_eq!(show(invalidated.reply().unwrap()), "message __redis__:invalidate shop:1");

    run(&mut admin, &format!("SUBSCRIBE __keyspace@0__:{SECRET}"));
    assert_eq!(run(&mut tracking, "PUBSUB CHANNELS"), "__redis__:invalidate");
}

#[test]
fn a_user_lists_its_own_indexes_and_channels_and_libraries_only_if_granted() {
    let mesh = mesh_of(Plan::of(1, 1), 1);
    let mut admin = connect(&mesh, 0);
    run(&mut admin, "ACL SETUSER app on >p ~shop:* &shop:* +@all -@dangerous +ft._list");
    run(&mut admin, &format!("FT.CREATE shop PREFIX 1 shop: SCHEMA a TAG;FT.CREATE {SECRET} SCHEMA a TAG"));
    let mut subscriber = connect(&mesh, 0);
    run(&mut subscriber, &format!("SUBSCRIBE shop:news;SUBSCRIBE {SECRET}"));
    let mut app = log_in(&mesh, 0, "app p");
    assert_eq!(run(&mut app, "FT._LIST"), "shop");
    assert_eq!(run(&mut app, "PUBSUB CHANNELS"), "shop:news");
    expect(&mut app, "FUNCTION LIST", "NOPERM");
    run(&mut admin, "ACL SETUSER app +function|list");
    assert_eq!(run(&mut app, "FUNCTION LIST"), "");
}
