//! The JSON commands, on documents in each stored form.

use bytes::Bytes;
use keyval_messages::chain::ChangeRef;
use keyval_messages::client::Reply;
use keyval_types::{KeyspaceEvents, Now};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::commands::{Args, Call, ChangeLog, Options, ReplyWriter, Txn, execute_with};
use crate::keyspace::Keyspace;
use crate::rdb::{self, DecodeError, Encoder, ModuleId, Value};
use crate::values::json::{Document, Parsed};
use keyval_resp::{self as resp, Protocol};

/// With this many packed bytes, no document of these tests has a link.
const NO_LINKS: usize = 1 << 26;

struct Server {
    keyspace: Keyspace,
    packed_bytes: usize,
    /// The size of the last command's changes.
    changed_bytes: usize,
}

impl Server {
    fn new(packed_bytes: usize) -> Self {
        Self { keyspace: Keyspace::new(), packed_bytes, changed_bytes: 0 }
    }

    /// Arguments are separated by spaces, and `␣` is a space within one.
    fn reply(&mut self, line: &str) -> Reply {
        let arguments: Vec<Bytes> = line.split(' ').map(|argument| argument.replace('␣', " ").into()).collect();
        let options = Options { packed_bytes: self.packed_bytes, ..Options::default() };
        let executed = execute_with(options, &mut self.keyspace, Now::default(), &arguments);
        executed.changes.iter().for_each(|change| self.keyspace.apply(change));
        self.changed_bytes = executed.changes.iter().map(|change| ChangeRef::from(change).data_bytes()).sum();
        executed.reply
    }

    fn run(&mut self, line: &str) -> String {
        shown(&self.reply(line))
    }

    /// Whether a link leads to every record of the document `k` that is not left to the sweep.
    fn has_no_garbage(&self) -> bool {
        let Some(stored) = self.keyspace.peek(b"k").and_then(|entry| self.keyspace.collection(entry)) else {
            return true;
        };
        let document = Document::new(stored);
        let bytes: usize = stored.iter().map(|record| record.subkey.len() + record.value.slice().len()).sum();
        document.bytes_of(document.root()) == document.root().bytes.len() + bytes
    }
}

/// A reply as in RESP2, with an array in parentheses.
fn shown(reply: &Reply) -> String {
    match reply.in_protocol(false) {
        Reply::Simple(text) => text.to_string(),
        Reply::Error(text) => format!("-{text}"),
        Reply::Integer(number) => format!(":{number}"),
        Reply::Double(number) => format!(",{number}"),
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Null => "nil".into(),
        Reply::Array(items) => format!("({})", items.iter().map(shown).collect::<Vec<_>>().join(" ")),
        other => panic!("{other:?}"),
    }
}

#[test]
fn commands_reply_alike_in_every_stored_form() {
    for packed_bytes in [0, 16, 960] {
        let mut server = Server::new(packed_bytes);
        for line in include_str!("replies.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let (command, expected) = line.split_once(" => ").expect("a command and its reply");
            assert_eq!(server.run(command), expected, "{command} with {packed_bytes} packed bytes");
            assert!(server.has_no_garbage(), "{command}");
        }
    }
}

#[test]
fn types_and_numbers_have_another_shape_in_resp3() {
    let mut server = Server::new(960);
    server.run(r#"JSON.SET k $ {"a":1,"b":0.5,"c":"x"}"#);
    for (line, resp2, resp3) in [
        ("JSON.TYPE k .a", "$7 integer ", "*1 $7 integer "),
        ("JSON.TYPE k $.a", "*1 $7 integer ", "*1 *1 $7 integer "),
        ("JSON.TYPE missing", "$-1 ", "*1 _ "),
        ("JSON.NUMINCRBY k $.* 1", "$12 [2,1.5,null] ", "*3 :2 ,1.5 _ "),
        ("JSON.NUMMULTBY k .a 2", "$1 4 ", "*1 :4 "),
        ("JSON.GET k $.c FORMAT STRING", r#"$5 ["x"] "#, r#"$5 ["x"] "#),
        ("JSON.GET k $.* FORMAT EXPAND1", r#"$11 [4,1.5,"x"] "#, r#"*1 *3 :4 ,1.5 $3 "x" "#),
        (r#"JSON.SET k $.c [[true],{"d":[null,"x"]}]"#, "+OK ", "+OK "),
        ("JSON.GET k .c[0] FORMAT EXPAND", "$6 [true] ", "*1 *1 *1 #t "),
        ("JSON.ARRPOP k FORMAT EXPAND $.c", r#"*1 $16 {"d":[null,"x"]} "#, "*1 %1 $1 d *2 _ $1 x "),
    ] {
        let reply = server.reply(line);
        let encoded = [Protocol::Resp2, Protocol::Resp3]
            .map(|protocol| String::from_utf8_lossy(&resp::encode_flat(&reply, protocol)).replace("\r\n", " "));
        assert_eq!(encoded, [resp2, resp3], "{line}");
    }
}

#[test]
fn a_write_sends_its_event_only_if_its_path_has_a_match() {
    let mut keyspace = Keyspace::new();
    let events = KeyspaceEvents::parse(b"Ed").expect("valid classes");
    for (line, expected) in [
        ("JSON.SET k $ [[]]", Some("json.set")),
        ("JSON.ARRPOP k $[0]", None),
        ("JSON.ARRAPPEND k $[0] 1", Some("json.arrappend")),
        ("JSON.DEL k $.none", None),
        ("JSON.DEL k", Some("json.del")),
        ("JSON.SET k $ [1]", Some("json.set")),
        ("JSON.DEL k $[0]", Some("json.del")),
    ] {
        let (arguments, mut log): (Vec<&[u8]>, _) =
            (line.split(' ').map(str::as_bytes).collect(), ChangeLog::default());
        let mut txn = Txn::new(&mut keyspace, &mut log, Now::default());
        txn.configure(Options { events, ..Options::default() });
        let call = Call::new(Args(&arguments)).expect("a data command");
        call.run(&mut txn, &mut ReplyWriter::building()).expect("it succeeds");
        let channels: Vec<Bytes> = log.outbox.take().into_iter().map(|message| message.channel).collect();
        assert_eq!(channels, Vec::from_iter(expected.map(|event| format!("__keyevent@0__:{event}"))), "{line}");
        log.commit_to(&mut keyspace);
    }
}

#[test]
fn get_lays_out_its_text_as_asked() {
    let mut server = Server::new(960);
    server.run(r#"JSON.SET k $ {"a":[1,{}],"b":[]}"#);
    let expected = "[\n\t{\n\t\t\"a\": [\n\t\t\t1,\n\t\t\t{}\n\t\t],\n\t\t\"b\": []\n\t}\n]";
    assert_eq!(server.run("JSON.GET k INDENT \t NEWLINE \n SPACE ␣ NOESCAPE $"), expected);
}

fn assert_small_changes_stay_small(count: usize) {
    let items: Vec<String> = (0..count).map(|number| number.to_string()).collect();
    let members: Vec<String> = (0..count).map(|number| format!(r#""m{number}":{{"n":{number}}}"#)).collect();
    let (items, members, text) = (items.join(","), members.join(","), "x".repeat(20 * count));
    let mut server = Server::new(960);
    server.run(&format!(r#"JSON.SET k $ {{"n":0,"items":[{items}],"members":{{{members}}},"text":"{text}"}}"#));
    assert!(server.changed_bytes > 40 * count);
    let last = count - 1;
    for (line, expected) in [
        ("JSON.SET k $.n 1", "OK".to_owned()),
        ("JSON.ARRAPPEND k .items true", format!(":{}", count + 1)),
        ("JSON.ARRINSERT k .items 5000 false", format!(":{}", count + 2)),
        ("JSON.ARRPOP k .items 0", "0".to_owned()),
        ("JSON.SET k $.items[7000] null", "OK".to_owned()),
        ("JSON.NUMINCRBY k .members.m5000.n 1", "5001".to_owned()),
        ("JSON.DEL k $.members.m7", ":1".to_owned()),
        (r#"JSON.MERGE k $ {"members":{"new":1,"m8":null}}"#, "OK".to_owned()),
        (r#"JSON.STRAPPEND k .text "y""#, format!(":{}", 20 * count + 1)),
        ("JSON.GET k $.items[0,4999,5000,7000,-2,-1]", format!("[1,false,5000,null,{last},true]")),
    ] {
        assert_eq!(server.run(line), expected);
        assert!(server.changed_bytes < 10_000, "{line} changed {} bytes", server.changed_bytes);
    }
    assert!(server.has_no_garbage());
}

#[test]
fn a_small_change_to_a_large_document_writes_little() {
    assert_small_changes_stay_small(20_000);
}

mod exhaustive {
    #[test]
    #[ignore = "weekly: make test-weekly"]
    fn a_small_change_to_a_document_of_50_megabytes_writes_little() {
        super::assert_small_changes_stay_small(1_000_000);
    }
}

#[test]
fn a_change_of_every_item_writes_each_page_once() {
    let mut server = Server::new(960);
    server.run(&format!("JSON.SET k $ [{}1]", "1,".repeat(10_000)));
    let created_bytes = server.changed_bytes;
    server.run("JSON.NUMINCRBY k $[*] 1");
    assert!(server.changed_bytes <= created_bytes);
    assert_eq!(server.run("JSON.GET k $[0,-1]"), "[2,2]");
}

#[test]
fn nesting_is_limited_so_that_every_document_can_be_restored() {
    let nested = |levels: usize| format!("{}{}", "[".repeat(levels), "]".repeat(levels));
    let mut server = Server::new(960);
    assert!(server.run(&format!("JSON.SET k $ {}", nested(100_000))).starts_with("-recursion limit exceeded"));
    assert_eq!(server.run(&format!("JSON.SET k $ {}", nested(127))), "OK");
    let deepest = format!("${}", "[0]".repeat(126));
    for line in [format!("JSON.ARRAPPEND k {deepest} []"), format!("JSON.SET k {deepest} [[]]")] {
        assert_eq!(server.run(&line), "-ERR recursion limit exceeded");
    }
    assert_eq!(server.run(&format!("JSON.ARRAPPEND k {deepest} 1")), "(:1)");
    assert_eq!(Parsed::new(server.run("JSON.GET k").as_bytes()).map(|value| value.nesting), Ok(127));
    assert!(server.run("JSON.RESP k").contains("nested too deeply"));
    let expanded = server.reply("JSON.GET k FORMAT EXPAND");
    assert!(shown(expanded.in_protocol(true)).contains("nested too deeply"));
}

#[test]
fn a_path_beyond_the_limits_is_refused() {
    let mut server = Server::new(960);
    server.run(&format!(r#"JSON.SET k $ {}"a"{}"#, "[".repeat(100), "]".repeat(100)));
    for (path, why) in [
        (format!("$.{}", "a".repeat(70_000)), "longer than 64 KiB"),
        (format!("${}", ".a".repeat(513)), "more than 512"),
        (format!("$[?{}]", "(".repeat(10_000)), "nested too deeply"),
        (format!("${}", "[?@".repeat(9)), "nested too deeply"),
        (format!("${}", "..*".repeat(20)), "too many times"),
        (format!("${}.none", "[0,0]".repeat(60)), "too many times"),
        ("$..[?(@=~'(a{1000}){1000}')]".to_owned(), "regular expression is too large"),
    ] {
        let reply = server.run(&format!("JSON.GET k {path}"));
        assert!(reply.starts_with("-ERR") && reply.contains(why), "{path:.40}: {reply:.100}");
    }
}

#[test]
fn work_that_is_repeated_for_each_match_counts_against_the_budget() {
    let list = |item: &str, count: usize| format!("[{}]", vec![item; count].join(","));
    let (long, repeated) = (format!("[{}]", list("null", 20_000)), list("0", 1000));
    let nulls: Vec<String> = (0..2000).map(|number| format!(r#""{number}":null"#)).collect();
    for (document, line) in [
        (long.clone(), format!("JSON.ARRINDEX k ${repeated} 1")),
        (long, format!("JSON.DEBUG MEMORY k ${repeated}")),
        (format!("[{}]", list("0", 3000)), "JSON.GET k $[?(@[*]<@[*])]".to_owned()),
        (list("{}", 2000), format!("JSON.MERGE k $[*] {{{}}}", nulls.join(","))),
        (format!(r#"[["{}"]]"#, "a".repeat(1900)), format!("JSON.GET k ${repeated}{}.none", list("-1", 1000))),
    ] {
        let mut server = Server::new(960);
        assert_eq!(server.run(&format!("JSON.SET k $ {document}")), "OK");
        assert!(server.run(&line).contains("too many times"), "{line:.40}");
    }
}

#[test]
fn a_write_with_too_many_deep_or_long_named_matches_is_refused() {
    let items = format!("[{}1]", "1,".repeat(5000));
    let deep = format!("{}{items}{}", "[".repeat(120), "]".repeat(120));
    for document in [deep, format!(r#"{{"{}":{items}}}"#, "n".repeat(10_000))] {
        let mut server = Server::new(960);
        assert_eq!(server.run(&format!("JSON.SET k $ {document}")), "OK");
        assert!(server.run("JSON.NUMINCRBY k $..* 1").contains("too many values"));
    }
}

#[test]
fn a_costly_regular_expression_is_refused_before_it_runs() {
    let mut server = Server::new(960);
    server.run(&format!(r#"JSON.SET k $ ["{}"]"#, "ab".repeat(50_000)));
    for (pattern, why) in [
        ("[ab]*a[ab]{5000}[cd]".to_owned(), "too many times"),
        (format!("(?i){}", r"\p{Any}".repeat(100)), "too many times"),
        ("(a)".repeat(1000), "too large"),
        ("(?x)(a{200})␣{2␣0␣0}".to_owned(), "too large"),
    ] {
        let reply = server.run(&format!("JSON.GET k $[?(@=~'{pattern}')]"));
        assert!(reply.contains(why), "{pattern:.40}: {reply:.100}");
    }
}

#[test]
fn everyday_regular_expressions_fit_the_limits() {
    let mut server = Server::new(960);
    server.run(r#"JSON.SET k $ ["ada_1815","Ada@example.org","10.0.0.1"]"#);
    for (pattern, expected) in [
        (r"^\w{3,30}$", r#"["ada_1815"]"#),
        (r"(?i)^[a-z0-9._]+@[a-z.]+\.[a-z]{2,}$", r#"["Ada@example.org"]"#),
        (r"^(\d{1,3}\.){3}\d{1,3}$", r#"["10.0.0.1"]"#),
    ] {
        assert_eq!(server.run(&format!("JSON.GET k $[?(@=~'{pattern}')]")), expected);
    }
}

fn decoded(version: u16, write: impl FnOnce(&mut Encoder)) -> Result<Value, DecodeError> {
    let mut encoder = Encoder::default();
    encoder.module(ModuleId::new(b"ReJSON-RL", version), write);
    rdb::decode_payload(&rdb::add_footer(encoder.output, 11), 1 << 20)
}

#[test]
fn documents_are_read_from_each_version_of_the_module() {
    let json = |text: &'static str| Ok(Value::Json(text.into()));
    let string = |version, bytes: &[u8]| decoded(version, |encoder| encoder.module_string(bytes));
    assert_eq!(string(3, br#"{ "b": 1.50, "a": 1E2 }"#), json(r#"{"b":1.5,"a":100.0}"#));
    let with_index = decoded(2, |encoder| {
        encoder.module_string(b"[1]");
        encoder.module_number(1);
        encoder.module_string(b"index");
        encoder.module_string(b"field");
    });
    assert_eq!(with_index, json("[1]"));
    let cbor =
        b"\xa3\x61a\x85\x18\x64\x20\xf5\xf6\xf9\x3e\x00\x61b\xd8\x48\x42\x01\xff\x61c\xd8\x55\x44\xcd\xcc\xcc\x3d";
    assert_eq!(string(4, cbor), json(r#"{"a":[100,-1,true,null,1.5],"b":[1,-1],"c":[0.1]}"#));
    for (version, bytes) in [(3, &b"{"[..]), (4, &cbor[..20]), (4, &b"\x9b\xff\xff\xff\xff\xff\xff\xff\xff"[..])] {
        assert_eq!(string(version, bytes), Err(DecodeError::Corrupt));
    }
}

#[test]
fn a_document_that_only_another_server_can_hold_is_unsupported_instead_of_corrupt() {
    let deep = format!("{}{}", "[".repeat(128), "]".repeat(128));
    for (version, bytes, expected) in [
        (3, &b"{\"caf\xe9\":1}"[..], "not valid UTF-8"),
        (3, br#"["\ud83d"]"#, "unpaired surrogate"),
        (3, b"1e999", "range of a double"),
        (3, deep.as_bytes(), "nests more than 127"),
        (4, b"\x61\xe9", "not valid UTF-8"),
        (4, &[0x81; 10_000], "nests more than 127"),
    ] {
        let result = decoded(version, |encoder| encoder.module_string(bytes));
        assert!(matches!(result, Err(DecodeError::Unsupported(why)) if why.contains(expected)), "{result:?}");
    }
}

#[test]
fn dumps_of_redis_with_packed_floats_are_restored_unchanged() {
    for (hex, expected) in [
        ("078145e25238df912c040507d85444006c0070000e00a3957ef3470ed822", "[4096.0,8192.0]"),
        (
            "078145e25238df912c040511a16573697a6573da00010000448049004a000e00d2b51e6c32e70edb",
            r#"{"sizes":[1048576.0,2097152.0]}"#,
        ),
    ] {
        let payload = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap());
        let arguments = ["RESTORE".into(), "k".into(), "0".into(), payload.collect()];
        let mut server = Server::new(960);
        let executed = execute_with(Options::default(), &mut server.keyspace, Now::default(), &arguments);
        executed.changes.iter().for_each(|change| server.keyspace.apply(change));
        assert_eq!(server.run("JSON.GET k"), expected);
    }
}

#[test]
fn a_packed_float_becomes_the_number_that_redis_replies() {
    let half = |bits: u16| [&b"\xd8\x54\x42"[..], &bits.to_le_bytes()].concat();
    let brain = |bits: u16| [&b"\xda\0\x01\0\0\x42"[..], &bits.to_le_bytes()].concat();
    let single = |float: f32| [&b"\xd8\x55\x44"[..], &float.to_le_bytes()].concat();
    for (cbor, expected) in [
        (half(0x7bff), "[65504.0]"),
        (half(0x8000), "[-0.0]"),
        (half(0x2e66), "[0.1]"),
        (half(0x0001), "[6e-8]"),
        // 0.15625 and -32.25 lie halfway between two short decimals.
        (half(0x3100), "[0.1563]"),
        (brain(0xc201), "[-32.3]"),
        (brain(0x5380), "[1099511627776.0]"),
        (brain(0x3dcd), "[0.1]"),
        (single(0.3), "[0.3]"),
        (single(16_777_215.0), "[16777215.0]"),
        (half(0x7c00), "[null]"),
    ] {
        assert_eq!(decoded(4, |encoder| encoder.module_string(&cbor)), Ok(Value::Json(expected.into())));
    }
}

fn any_value() -> impl Strategy<Value = String> {
    let scalar = prop_oneof!["[1-9][0-9]{0,4}", "\"[x-z]{0,60}\"", "null|true|0\\.5"];
    scalar.prop_recursive(3, 40, 8, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..12).prop_map(|items| format!("[{}]", items.join(","))),
            vec(("[a-e]", inner), 0..5).prop_map(|members| {
                let members: Vec<String> = members.iter().map(|(name, value)| format!("\"{name}\":{value}")).collect();
                format!("{{{}}}", members.join(","))
            }),
        ]
    })
}

fn any_write() -> impl Strategy<Value = String> {
    let commands = vec![
        "SET k P V",
        "MERGE k P V",
        "DEL k P",
        "CLEAR k P",
        "ARRAPPEND k P V V",
        "ARRINSERT k P I V",
        "ARRPOP k P I",
        "ARRTRIM k P 1 -2",
        "STRAPPEND k P \"0123456789\"",
        "NUMMULTBY k P 300",
    ];
    let paths = vec!["$.a", "$.a", "$.b", "$.b.c", "$.a[3]", "$.*", "$..a", "$.a[1::2]", "$.a[0,0]", "$.a..[?(@>500)]"];
    let parts = (prop::sample::select(commands), prop::sample::select(paths), any_value(), -20..20_i64);
    parts.prop_map(|(command, path, value, index)| {
        let fill = |word: &str| match word {
            "P" => path.to_owned(),
            "V" => value.clone(),
            "I" => index.to_string(),
            word => word.to_owned(),
        };
        format!("JSON.{}", command.split(' ').map(fill).collect::<Vec<_>>().join(" "))
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_document_in_records_changes_like_one_without_links(
        items in vec(any_value(), 0..40),
        writes in vec((any_write(), prop::sample::select(vec![0_usize, 16, 100])), 1..25),
    ) {
        let (mut inline, mut split) = (Server::new(NO_LINKS), Server::new(0));
        let first = format!(r#"JSON.SET k $ {{"a":[{}],"b":{{}}}}"#, items.join(","));
        for (line, packed_bytes) in [(first, 0)].into_iter().chain(writes) {
            split.packed_bytes = packed_bytes;
            prop_assert_eq!(split.run(&line), inline.run(&line), "{}", line);
            prop_assert_eq!(split.run("JSON.GET k"), inline.run("JSON.GET k"), "{}", line);
            prop_assert!(split.has_no_garbage(), "{}", line);
        }
    }
}
