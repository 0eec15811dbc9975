//! Compares ACL rules: random ones through `SETUSER`, `GETUSER`, `LIST` and `DRYRUN`, the categories, and a restricted connection.

use std::io::{Read, Write};

use keyval_dispatch::{Spec, TABLE};
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::mesh::Mesh;
use crate::resp::{Command, Connection, Value, command, display};
use crate::valkey::{REDIS_ONLY, Valkey};

const ROUNDS: usize = 200;

/// Rules besides those for the commands and categories of the table. Rules that fail with a password are not here, because keyval redacts it.
const RULES: &str = "on off nopass resetpass reset >a >b sanitize-payload skip-sanitize-payload clearselectors ON bogus \
    allkeys resetkeys resetkeys ~* ~1 ~a* ~[ab] %R~1 %W~1 %R~a* %w~b %RW~? %R~*1 %~a %X~a %RR~a %R ~ \
    allchannels resetchannels resetchannels &* &1 &a* &? alldbs alldbs alldbs resetdbs db=0 db=2,0,2 db= db=x db=-1 db=1, \
    allcommands allcommands +@all +@all +@all nocommands -@all +@READ +GET +get|1 +get|A -get|1 +get| +select|0 +client|nope \
    +client|id|x +nope -@nope + (+get (+@write (+@all (allchannels (%R~* ~1) ~b) &a*) +@read) db=0) () (on)";

/// Commands whose permissions depend on more than the positions of their keys.
const SPECIAL: &str = "SET 1 v GET,SET a v NX,GET a,BITFIELD 1 GET u8 0,BITFIELD 1 SET u8 0 1,MSET a 1 b 1,RENAME a 1,COPY a 1 DB 0,PFMERGE a 1,\
    SORT a STORE 1,ZUNIONSTORE a 2 b 1,EVAL s 2 a 1,XREAD STREAMS a 1 0 0,BLPOP a 1 0,LMPOP 2 a b LEFT,SMOVE a b 1,\
    GEORADIUS a 1 1 1 m STORE b,SUBSCRIBE a 1,PSUBSCRIBE a* ?,PUBLISH ab m,SELECT 0,NOPE,GET,CLIENT nope";

/// Their database rules differ (docs/differences/acl.md), or depend on the number of databases.
const UNCOMPARED: [&str; 3] = ["copy", "flushall", "select"];

/// Unlike in Valkey, a user that is no administrator needs all keys for these (docs/differences/acl.md).
const NEED_ALL_KEYS: &[&str] = &["function|list", "function|dump", "script|show", "flushdb", "swapdb"];

fn shared_commands() -> impl Iterator<Item = &'static Spec> {
    let all = TABLE.iter().flat_map(|spec| std::iter::once(*spec).chain(spec.subcommands));
    // Valkey has SENTINEL only in sentinel mode, and then no data commands.
    let is_ours = |name: &str| name.starts_with("mesh") || name.starts_with("sentinel") || REDIS_ONLY.contains(&name);
    let all = all.filter(|spec| !["json.", "bf.", "ft."].iter().any(|prefix| spec.name.starts_with(prefix)));
    all.filter(move |spec| !is_ours(spec.name) && spec.name != "client|maint_notifications")
}

/// Valkey lacks these categories, or has them and their commands only with modules.
const MODULE_CATEGORIES: [&str; 10] =
    ["json", "bloom", "search", "timeseries", "cuckoo", "cms", "topk", "tdigest", "vectorset", "array"];

fn shared_categories(mut names: Vec<String>) -> Vec<String> {
    names.retain(|name| !MODULE_CATEGORIES.contains(&name.as_str()));
    names
}

fn sample(spec: &Spec) -> Command {
    let words = spec.name.split('|').chain(std::iter::repeat("1"));
    // Valkey checks no key of a `PFMERGE` without sources.
    words.take(spec.arity.unsigned_abs() as usize + usize::from(spec.name == "pfmerge")).map(Vec::from).collect()
}

fn texts(reply: Value) -> Vec<String> {
    let mut texts: Vec<String> = reply.leaves().iter().map(|text| text.escape_ascii().to_string()).collect();
    texts.sort();
    texts
}

fn differences<A: Read + Write, B: Read + Write>(
    ours: &mut Connection<A>,
    theirs: &mut Connection<B>,
    commands: &[Command],
) -> String {
    let replies = ours.pipeline(commands).into_iter().zip(theirs.pipeline(commands));
    let differing = commands.iter().zip(replies).filter(|(_, (ours, theirs))| ours != theirs);
    differing
        .map(|(it, (ours, theirs))| format!("{}\n  keyval: {ours:?}\n  Valkey: {theirs:?}\n", display(it)))
        .collect()
}

#[test]
fn random_rules_print_and_permit_as_in_valkey() {
    let Some(mut valkey) = Valkey::start() else { return };
    let (mesh, mut random) = (Mesh::start(1), ChaCha8Rng::seed_from_u64(1));
    let mut ours = mesh.connect(0);
    let categories =
        shared_categories(texts(ours.call("ACL CAT"))).into_iter().map(|name| format!("@{name}")).collect();
    let names: [Vec<String>; 2] = [categories, shared_commands().map(|spec| spec.name.to_owned()).collect()];
    let rules: Vec<&str> = RULES.split(' ').collect();
    let is_compared = |spec: &&Spec| !UNCOMPARED.contains(&spec.name) && !NEED_ALL_KEYS.contains(&spec.name);
    let samples = shared_commands().filter(is_compared).map(sample);
    let samples: Vec<Command> = samples.chain(SPECIAL.split(',').map(command)).collect();
    for round in 0..ROUNDS {
        let mut set_user = command("ACL SETUSER u");
        for _ in 0..random.gen_range(0..6) {
            let name = names[random.gen_range(0..2)].choose(&mut random).expect("names");
            let named = format!("{}{name}", if random.gen_bool(0.6) { '+' } else { '-' });
            set_user.push(if random.gen_bool(0.3) {
                named.into()
            } else {
                rules[random.gen_range(0..rules.len())].into()
            });
        }
        let mut commands = vec![set_user, command("ACL GETUSER u"), command("ACL LIST")];
        let tried = samples.iter().filter(|_| round % 20 == 19 || random.gen_bool(0.1));
        commands.extend(tried.map(|sample| [command("ACL DRYRUN u"), sample.clone()].concat()));
        ours.reset(round % 2 == 0);
        valkey.connection.reset(round % 2 == 0);
        let report = differences(&mut ours, &mut valkey.connection, &commands);
        assert!(report.is_empty(), "round {round}: {:?}\n{report}", valkey.connection.call("ACL GETUSER u"));
    }
}

#[test]
fn every_command_has_the_categories_and_key_permissions_that_it_has_in_valkey() {
    let Some(mut valkey) = Valkey::start() else { return };
    let mesh = Mesh::start(1);
    let (mut ours, theirs) = (mesh.connect(0), &mut valkey.connection);
    let categories = shared_categories(texts(ours.call("ACL CAT")));
    assert_eq!(categories, texts(theirs.call("ACL CAT")));
    for category in &categories {
        let line = format!("ACL CAT {category}");
        let [ours, theirs] = [ours.call(&line), theirs.call(&line)].map(|reply| {
            texts(reply).into_iter().filter(|name| shared_commands().any(|spec| spec.name == name)).collect::<Vec<_>>()
        });
        assert_eq!(ours, theirs, "{line}");
    }
    let by_category = categories.iter().map(|name| format!("~* &* +@{name}"));
    for rules in by_category.chain(["+@all", "+@all %R~*", "+@all %W~*", "+@all ~* &* resetdbs"].map(String::from)) {
        let samples =
            shared_commands().filter(|spec| !rules.contains("dbs") || !UNCOMPARED.contains(&spec.name)).map(sample);
        let tried = samples.chain(SPECIAL.split(',').map(command)).map(|it| [command("ACL DRYRUN u"), it].concat());
        let commands: Vec<Command> =
            std::iter::once(command(&format!("ACL SETUSER u reset {rules}"))).chain(tried).collect();
        let report = differences(&mut ours, theirs, &commands);
        assert!(report.is_empty(), "{rules}\n{report}");
    }
    for name in texts(theirs.call("COMMAND LIST")) {
        assert!(!ours.call(&format!("ACL SETUSER u reset -{name}")).is_error(), "{name}");
    }
}

const SESSION: &str = "ACL SETUSER u on >p >q ~{t}a* %R~{t}r &c* +@all -del -client|list (+del ~{t}d)
    ACL DELUSER default
    ACL DELUSER nobody
    ACL GETUSER nobody
    ACL USERS
    ACL CAT nope
    ACL CAT a b
    ACL GENPASS 0
    ACL GENPASS x
    ACL LOG x
    ACL LOG 0
    ACL LOG RESET
    ACL DRYRUN nobody GET a
    CLIENT LIST USER nobody
    AUTH p
    AUTH u wrong
    HELLO 2 AUTH nobody p
    ACL WHOAMI
    AUTH u q
    ACL WHOAMI
    SET {t}a 1
    SET {t}r 1
    MGET {t}a {t}r
    MGET {t}a {t}b
    DEL {t}a
    DEL {t}d
    CLIENT LIST
    PUBLISH c1 m
    PUBLISH x m
    SUBSCRIBE c1 x
    PSUBSCRIBE c?
    BLPOP {t}b 0
    SORT {t}a2 BY {t}a*
    SORT {t}a2 BY nosort
    SORT {t}a2 GET #
    EVAL return{redis.call('get',KEYS[1]),#ARGV} 1 {t}a
    EVAL return(redis.call('get','{t}b')) 1 {t}a
    EVAL return(redis.pcall('del',KEYS[1])) 1 {t}a
    EVAL return(redis.pcall('get')) 1 {t}a
    EVAL return(redis.pcall('publish','x','m')) 1 {t}a
    EVAL return(redis.pcall('sort','{t}a2','get','{t}*')) 1 {t}a
    EVAL return{redis.acl_check_cmd('get','{t}r'),redis.acl_check_cmd('set','{t}r','v'),7} 1 {t}a
    EVAL return(1) 1 {t}b
    MULTI
    GET {t}b
    EXEC
    MULTI
    INCR {t}a
    SORT {t}a2 BY {t}*
    EVAL return(redis.pcall('get','{t}b')) 1 {t}a
    ACL WHOAMI
    EXEC
    ACL SETUSER u clearselectors db=1
    GET {t}a
    SELECT 0
    ACL SETUSER u alldbs -time
    EVAL return(redis.pcall('time')) 0
    RESET
    ACL WHOAMI
    ACL DELUSER u u
    FLUSHALL";

#[test]
fn a_restricted_connection_gets_the_replies_of_valkey_on_every_node() {
    let Some(mut valkey) = Valkey::start() else { return };
    let (mesh, commands) = (Mesh::start(crate::NODES), SESSION.lines().map(str::trim).map(command).collect::<Vec<_>>());
    for node in 0..crate::NODES {
        let report = differences(&mut mesh.connect(node), &mut valkey.connection, &commands);
        assert!(report.is_empty(), "node {node}\n{report}");
    }
}
