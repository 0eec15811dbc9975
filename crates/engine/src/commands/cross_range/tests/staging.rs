//! Values of many pages.

use super::*;

fn push(key: &str, count: usize) -> String {
    format!("RPUSH {key} {}", (0..count).map(|number| format!("element{number}")).collect::<Vec<_>>().join(" "))
}

fn assert_as_on_one_keyspace(transactions: &[&[&str]]) {
    let (mesh, mut single) = (Mesh::default(), Keyspace::new());
    for commands in transactions {
        assert_eq!(mesh.exec(commands), exec_alone(&mut single, commands));
        assert!(mesh.exec(&contents()) == exec_alone(&mut single, &contents()), "the contents differ");
    }
}

#[test]
fn a_large_value_moves_in_bounded_steps_and_commits_in_a_few_changes() {
    let mesh = Mesh::default();
    mesh.exec(&[push("a", 1_000)]);
    for command in ["RENAME a b", "COPY b {b}c", "MOVE b 1"] {
        mesh.largest_write.take();
        mesh.exec(&[command]);
        assert!((1..=8 * PAGE_ELEMENTS).contains(&mesh.largest_write.take()), "{command}");
    }
    let lengths = mesh.exec(&["EXISTS a b", "LLEN {b}c", "SELECT 1", "LLEN b"]);
    assert_eq!(lengths, Reply::Array([0, 1_000, 1_000].map(Reply::Integer).into()));
}

#[test]
fn a_move_sees_the_changes_of_its_transaction_and_later_commands_see_the_move() {
    let edits = ["LPOP a 3", "RPUSH a x", "RENAME a b", "LSET b 5 y", "COPY b c", "RPOP c 400", "RENAMENX c d"];
    assert_as_on_one_keyspace(&[&[&push("a", 500), "EXPIRE a 100"], &edits]);
}

#[test]
fn a_private_copy_has_the_staged_elements() {
    let script =
        "EVAL redis.call('rename','a','b')~for~i=1,300~do~redis.call('rpush','b',redis.call('lpop','b')..i)~end 0";
    assert_as_on_one_keyspace(&[&[&push("a", 200)], &[script]]);
}

#[test]
fn a_large_result_is_staged() {
    assert_as_on_one_keyspace(&[&[&push("a", 3_000)], &["SORT a ALPHA STORE b", "LLEN b"]]);
}

#[test]
fn a_long_plain_string_moves_in_blocks() {
    let (mesh, mut value) = (Mesh::default(), vec![0; pages::MAX_WHOLE_STRING_BYTES + 5]);
    for filled in [0..0, 700_000..2_000_000] {
        value[filled].fill(b'x');
        let set = [Bytes::from("SET"), "a".into(), value.clone().into()].into_iter().collect();
        mesh.transact(&[exec_request(Vec::new(), vec![set])], NOW, ScriptLimits::default());
        let expected = Reply::Array(vec![Reply::ok(), Reply::bulk(value.clone())]);
        assert!(mesh.exec(&["RENAME a b", "GET b"]) == expected, "the value differs");
    }
}

#[test]
fn a_flush_before_or_after_a_move_leaves_what_it_should() {
    let mesh = Mesh::default();
    mesh.exec(&[push("a", 500)]);
    mesh.exec(&["COPY a b DB 1", "SELECT 1", "FLUSHDB", "SELECT 0", "COPY a c DB 1"]);
    let lengths = mesh.exec(&["SELECT 1", "LLEN b", "LLEN c"]);
    assert_eq!(lengths, Reply::Array([0, 500].map(Reply::Integer).into()));
}

#[test]
fn staged_elements_are_swept_only_when_no_draft_or_intent_refers_to_them() {
    let (mut source, mut keyspace, mut log) = (Keyspace::new(), Keyspace::new(), ChangeLog::default());
    exec_alone(&mut source, &[push("a", 200)]);
    let mut elements = Page::of(&source, b"a", 0, 200).records;
    let (header, mut draft) = (elements.pop().expect("a header"), Draft::default());
    let steps = [
        RangeStep::Stage { key: "a".into(), is_first: true, elements, ignores_limit: false },
        RangeStep::Adopt { header, messages: Vec::new() },
    ];
    let plan = |keep| Plan { keep, certain: 1, write_room: usize::MAX, reply_room: usize::MAX };
    for (keep, step) in steps.chunks(1).enumerate() {
        draft.run((step, plan(keep)), (&mut keyspace, &mut log), context());
        log.commit_to(&mut keyspace);
    }
    assert_eq!((keyspace.len(), keyspace.orphan_count()), (0, 200));
    assert!(Garbage::of(&keyspace, [&draft].into_iter()).is_empty());

    let mut rewound = draft.clone();
    rewound.run((&[], plan(0)), (&mut keyspace, &mut log), context());
    assert!(!Garbage::of(&keyspace, [&rewound].into_iter()).is_empty());

    draft.protect_staged(&mut log);
    log.commit_to(&mut keyspace);
    assert!(Garbage::of(&keyspace, std::iter::empty()).is_empty());
    super::super::staging::release_staged(draft.changes.iter().map(Into::into), &keyspace, &mut log);
    log.commit_to(&mut keyspace);
    assert!(!Garbage::of(&keyspace, std::iter::empty()).is_empty());
    assert_eq!(keyspace.ledger_count(), 0);
}

#[test]
fn a_head_declines_only_commands_that_copy_much() {
    let mut keyspace = Keyspace::new();
    let members = (0..200).map(|number| format!("{number} member{number}")).collect::<Vec<_>>().join(" ");
    exec_alone(&mut keyspace, &[push("list", 200), format!("ZADD large {members}"), "ZADD small 1 a".into()]);
    let is_declined = |line: &str| {
        let words: Vec<Bytes> = line.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
        let is_declined = is_oversized(Call::new(Args(&arg_list(&words))).expect("a command"), |_| Some(&keyspace), 1);
        assert!(!is_declined || may_be_oversized(&words), "{line}");
        is_declined
    };
    for line in ["COPY list x", "SORT list STORE x", "ZUNIONSTORE x 2 small large", "ZRANGESTORE x large 0 -1"] {
        assert!(is_declined(line), "{line}");
    }
    for line in ["COPY small list", "SORT list", "ZINTERSTORE x 2 small large", "ZRANGESTORE x large 0 9"] {
        assert!(!is_declined(line), "{line}");
    }
    let words = exec(&["SET a 1", "COPY list x"]);
    assert!(may_be_oversized(&words));
    assert!(is_oversized(exec_call(Args(&arg_list(&words))).expect("an EXEC"), |_| Some(&keyspace), 1));
    let words = exec(&["COPY small x"; 5_000]);
    assert!(!is_oversized(exec_call(Args(&arg_list(&words))).expect("an EXEC"), |_| Some(&keyspace), 1));
}
