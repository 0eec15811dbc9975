//! Tests of the RESP codec: examples first, then properties.

use bytes::{Bytes, BytesMut};
use proptest::collection::vec;
use proptest::prelude::*;

use smallvec::SmallVec;

use super::*;
use keyval_messages::client::Reply;

type Commands = Result<Vec<Vec<Bytes>>, ProtocolError>;

fn read_all(parser: &mut Parser, input: &mut BytesMut, commands: &mut Vec<Vec<Bytes>>) -> Result<(), ProtocolError> {
    while let Some(words) = parser.next(input)? {
        commands.push(words.into_vec());
    }
    Ok(())
}

/// Parses bytes that arrive in pieces of these sizes, repeated in a cycle.
fn parse_in(bytes: &[u8], pieces: &[usize], limits: Limits) -> (Vec<Vec<Bytes>>, Option<ProtocolError>) {
    let (mut parser, mut input, mut commands) = (Parser::new(limits), BytesMut::new(), Vec::new());
    let mut sizes = pieces.iter().cycle();
    let mut rest = bytes;
    while !rest.is_empty() {
        let size = (*sizes.next().expect("at least one piece")).min(rest.len());
        input.extend_from_slice(&rest[..size]);
        rest = &rest[size..];
        if let Err(error) = read_all(&mut parser, &mut input, &mut commands) {
            return (commands, Some(error));
        }
    }
    (commands, None)
}

fn parse(bytes: &[u8]) -> Commands {
    match parse_in(bytes, &[usize::MAX], Limits::CLIENT) {
        (commands, None) => Ok(commands),
        (_, Some(error)) => Err(error),
    }
}

fn parse_unauthenticated(bytes: &[u8]) -> Commands {
    match parse_in(bytes, &[usize::MAX], Limits::UNAUTHENTICATED) {
        (commands, None) => Ok(commands),
        (_, Some(error)) => Err(error),
    }
}

fn words(words: &[&str]) -> Vec<Bytes> {
    words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

fn encode_command(words: &[Bytes]) -> Vec<u8> {
    let mut out = BytesMut::new();
    encode(&Reply::Array(words.iter().cloned().map(Reply::Bulk).collect()), Protocol::Resp2, &mut out);
    out.to_vec()
}

#[test]
fn thousands_of_arguments_keep_their_order_with_or_without_a_long_one() {
    for (count, long) in [(1_024, None), (3_500, None), (3_500, Some(1_500))] {
        let word = |at: usize| at.to_string().repeat(if long == Some(at) { 50_000 } else { 1 });
        let words: Vec<Bytes> = (0..count).map(|at| word(at).into()).collect();
        let sent = encode_flat(&Reply::Array(words.iter().cloned().map(Reply::Bulk).collect()), Protocol::Resp2);
        assert_eq!(parse_in(&sent.repeat(2), &[777], Limits::CLIENT), (vec![words; 2], None));
    }
}

#[test]
fn commands_are_arrays_of_bulk_strings() {
    assert_eq!(
        parse(b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n*1\r\n$4\r\nPING\r\n"),
        Ok(vec![words(&["GET", "a"]), words(&["PING"])])
    );
    assert_eq!(parse(b"*0\r\n*-1\r\n\r\n*1\r\n$0\r\n\r\n"), Ok(vec![words(&[""])]));
    assert_eq!(parse(b"*1\r\n$4\r\n\r\n\r\n\r\n"), Ok(vec![words(&["\r\n\r\n"])]));
}

#[test]
fn inline_commands_are_split_like_shell_words() {
    assert_eq!(parse(b"PING\r\nSET a  b\n\r\n\n"), Ok(vec![words(&["PING"]), words(&["SET", "a", "b"])]));
    assert_eq!(parse(b"SET \"a b\\n\\x41\\\"\" 'c\\'d\\n'\r\n"), Ok(vec![words(&["SET", "a b\nA\"", "c'd\\n"])]));
    assert_eq!(parse(b"SET a \"\"\r\n"), Ok(vec![words(&["SET", "a", ""])]));
    assert_eq!(parse(b"SET foo\"bar\" \"\\xzz\"\r\n"), Ok(vec![words(&["SET", "foobar", "xzz"])]));
    assert_eq!(parse(b"SET a {\"j\":1}\r\n"), Ok(vec![words(&["SET", "a", "{j:1}"])]));
    assert_eq!(parse(b"SET 'a'b\"c d\" 'e\\'\r\n"), Ok(vec![words(&["SET", "abc d", "e\\"])]));
    for open in ["\"a", "'a", "it's", "'a\\' b", "\"\\"] {
        assert_eq!(parse(format!("SET {open}\r\n").as_bytes()), Err(ProtocolError::Quotes), "{open}");
    }
    assert_eq!(parse(b"POST / HTTP/1.1\r\n"), Err(ProtocolError::Http));
    assert_eq!(parse(b"Host: a\r\n"), Err(ProtocolError::Http));
}

#[test]
fn protocol_errors_have_the_texts_of_redis() {
    let long = "1".repeat(70_000);
    let cases = [
        ("*x\r\n", "invalid multibulk length"),
        ("*67108865\r\n", "invalid multibulk length"),
        ("*99999999999999999999\r\n", "invalid multibulk length"),
        ("*1\rx", "invalid multibulk length"),
        ("*1\r\n:1\r\n", "expected '$', got ':'"),
        ("*1\r\nPING\r\n", "expected '$', got 'P'"),
        ("*1\r\n$-1\r\n", "invalid bulk length"),
        ("*1\r\n$ 1\r\n", "invalid bulk length"),
        ("*1\r\n$536870913\r\n", "invalid bulk length"),
        ("*1\r\n$1\r\nabc", "expected CRLF after a bulk string"),
        (&format!("*{long}"), "too big mbulk count string"),
        (&format!("*1\r\n${long}"), "too big bulk count string"),
        (&long, "too big inline request"),
        (&format!("{long}\r\n"), "too big inline request"),
    ];
    for (input, text) in cases {
        let error = parse(input.as_bytes()).expect_err(text);
        assert_eq!(
            error.reply(),
            Reply::error(format!("ERR Protocol error: {text}")),
            "{}",
            &input[..10.min(input.len())]
        );
    }
}

#[test]
fn unauthenticated_clients_have_stricter_limits() {
    assert_eq!(parse_unauthenticated(b"*11\r\n"), Err(ProtocolError::StrangerCount));
    assert_eq!(parse_unauthenticated(b"*67108865\r\n"), Err(ProtocolError::Count));
    assert_eq!(parse_unauthenticated(b"*2\r\n$16385\r\n"), Err(ProtocolError::StrangerLength));
    assert_eq!(parse_unauthenticated(b"a b c d e f g h i j k\r\n"), Err(ProtocolError::StrangerCount));
    assert_eq!(parse_unauthenticated(&[b'a'; 17_000]), Err(ProtocolError::InlineTooBig));
    let most: Vec<Bytes> = vec![Bytes::from(vec![b'x'; 16 << 10]); 10];
    assert_eq!(parse_unauthenticated(&encode_command(&most)), Ok(vec![most]));
}

#[test]
fn the_total_size_of_a_command_is_limited() {
    let limits = Limits { words: 8, kept: 8, word: 8, inline: 8, command: 32 };
    assert_eq!(parse_in(b"*3\r\n$8\r\naaaaaaaa\r\n$8\r\n", &[100], limits), (vec![], None));
    assert_eq!(
        parse_in(b"*3\r\n$8\r\naaaaaaaa\r\n$8\r\naaaaaaaa\r\n$1\r\n", &[100], limits),
        (vec![], Some(ProtocolError::CommandTooBig))
    );
}

#[test]
fn an_announced_length_allocates_nothing() {
    let mut parser = Parser::new(Limits::CLIENT);
    let mut input = BytesMut::from(&b"*1048576\r\n$536870912\r\nabc"[..]);
    let capacity = input.capacity();
    assert_eq!(parser.next(&mut input), Ok(None));
    assert_eq!(input.capacity(), capacity);
    assert_eq!(parser.bytes_needed(&input), 536_870_912 + 2 - 3);
}

#[test]
fn a_reply_nested_too_deeply_is_an_error() {
    let nested = |times| decode(&mut BytesMut::from(("*1\r\n".repeat(times) + ":1\r\n").as_bytes()));
    assert!(matches!(nested(3), Ok(Some(Reply::Array(_)))));
    assert_eq!(nested(100_000), Err(ProtocolError::Depth));
}

#[test]
fn a_decoder_does_not_read_the_complete_elements_of_a_partial_reply_again() {
    let mut decoder = Decoder::default();
    let complete = "*2\r\n*2\r\n:1\r\n";
    let mut input = BytesMut::from(format!("{complete}$2\r\na").as_bytes());
    assert_eq!(decoder.decode(&mut input), Ok(None));
    // Reading these bytes again would now be an error.
    input[..complete.len()].fill(b'?');
    input.extend_from_slice(b"b\r\n:3\r\n:4\r\n");
    let inner = Reply::Array(vec![Reply::Integer(1), Reply::bulk("ab")]);
    assert_eq!(decoder.decode(&mut input), Ok(Some(Reply::Array(vec![inner, Reply::Integer(3)]))));
    assert_eq!(decoder.decode(&mut input), Ok(Some(Reply::Integer(4))));
}

#[test]
fn a_final_error_is_returned_again() {
    let mut parser = Parser::new(Limits::CLIENT);
    let mut input = BytesMut::from(&b"*x\r\n"[..]);
    assert_eq!(parser.next(&mut input), Err(ProtocolError::Count));
    let mut input = BytesMut::from(&b"PING\r\n"[..]);
    assert_eq!(parser.next(&mut input), Err(ProtocolError::Count));
}

#[test]
fn replies_are_written_in_both_protocols() {
    let cases: [(Reply, &str, &str); 13] = [
        (Reply::ok(), "+OK\r\n", "+OK\r\n"),
        (Reply::error("ERR a\r\nb"), "-ERR a  b\r\n", "-ERR a  b\r\n"),
        (Reply::Integer(-12), ":-12\r\n", ":-12\r\n"),
        (Reply::Integer(i64::MIN), ":-9223372036854775808\r\n", ":-9223372036854775808\r\n"),
        (Reply::text("a\r\n"), "$3\r\na\r\n\r\n", "$3\r\na\r\n\r\n"),
        (Reply::Null, "$-1\r\n", "_\r\n"),
        (Reply::Array(vec![Reply::Null]), "*1\r\n$-1\r\n", "*1\r\n_\r\n"),
        (Reply::Set(vec![Reply::Integer(0)]), "*1\r\n:0\r\n", "~1\r\n:0\r\n"),
        (Reply::Map(vec![(Reply::text("a"), Reply::Integer(1))]), "*2\r\n$1\r\na\r\n:1\r\n", "%1\r\n$1\r\na\r\n:1\r\n"),
        (Reply::Double(1.5), "$3\r\n1.5\r\n", ",1.5\r\n"),
        (Reply::Double(f64::NEG_INFINITY), "$4\r\n-inf\r\n", ",-inf\r\n"),
        (Reply::Boolean(true), ":1\r\n", "#t\r\n"),
        (Reply::Verbatim("hi".into()), "$2\r\nhi\r\n", "=6\r\ntxt:hi\r\n"),
    ];
    for (reply, two, three) in cases {
        assert_eq!(encode_flat(&reply, Protocol::Resp2), two, "{reply:?}");
        assert_eq!(encode_flat(&reply, Protocol::Resp3), three, "{reply:?}");
    }
}

fn any_command() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        vec(vec(any::<u8>(), 0..20).prop_map(Bytes::from), 1..6).prop_map(|words| encode_command(&words)),
        "[a-z\"' \\\\]{0,20}\r?\n".prop_map(String::into_bytes),
        "\\*-?[0-9]{1,3}\r\n".prop_map(String::into_bytes),
        "[*$+a-z0-9\r\n-]{0,12}".prop_map(String::into_bytes),
    ]
}

fn any_reply() -> impl Strategy<Value = Reply> {
    let leaf = prop_oneof![
        "[ -~]{0,20}".prop_map(|text| Reply::Simple(text.into())),
        "[ -~]{0,20}".prop_map(|text| Reply::Error(text.into())),
        any::<i64>().prop_map(Reply::Integer),
        vec(any::<u8>(), 0..40).prop_map(|bytes| Reply::Bulk(bytes.into())),
        Just(Reply::Null),
        any::<f64>().prop_filter("equal to itself", |number| !number.is_nan()).prop_map(Reply::Double),
        any::<bool>().prop_map(Reply::Boolean),
        ".{0,20}".prop_map(Reply::Verbatim),
    ];
    leaf.prop_recursive(4, 40, 5, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..5).prop_map(Reply::Array),
            vec(inner.clone(), 0..5).prop_map(Reply::Set),
            vec((inner.clone(), inner), 0..4).prop_map(Reply::Map),
        ]
    })
}

/// A reply as a RESP2 client decodes it.
fn as_resp2(reply: Reply) -> Reply {
    match reply {
        Reply::Array(items) | Reply::Set(items) => Reply::Array(items.into_iter().map(as_resp2).collect()),
        Reply::Map(pairs) => {
            Reply::Array(pairs.into_iter().flat_map(|(key, value)| [as_resp2(key), as_resp2(value)]).collect())
        }
        Reply::Double(number) => Reply::text(&*format_double(number)),
        Reply::Boolean(truth) => Reply::Integer(truth.into()),
        Reply::Verbatim(text) => Reply::text(text),
        other => other,
    }
}

proptest! {
    #[test]
    fn parsing_does_not_depend_on_how_input_is_split(
        commands in vec(any_command(), 1..8),
        pieces in vec(1usize..20, 1..6),
        is_unauthenticated in any::<bool>(),
    ) {
        let limits = if is_unauthenticated { Limits::UNAUTHENTICATED } else { Limits { words: 50, kept: 50, word: 100, inline: 15, command: 60 } };
        let bytes = commands.concat();
        let whole = parse_in(&bytes, &[usize::MAX], limits);
        prop_assert_eq!(parse_in(&bytes, &pieces, limits), whole.clone());
        prop_assert_eq!(parse_in(&bytes, &[1], limits), whole);
    }

    #[test]
    fn commands_round_trip(commands in vec(vec(vec(any::<u8>(), 0..50).prop_map(Bytes::from), 1..6), 1..6)) {
        let bytes: Vec<u8> = commands.iter().flat_map(|words| encode_command(words)).collect();
        prop_assert_eq!(parse(&bytes), Ok(commands));
    }

    #[test]
    fn a_prefix_is_never_complete(words in vec(vec(any::<u8>(), 0..20).prop_map(Bytes::from), 1..5)) {
        let bytes = encode_command(&words);
        for cut in 0..bytes.len() {
            prop_assert_eq!(parse(&bytes[..cut]), Ok(vec![]));
        }
    }

    #[test]
    fn replies_round_trip(reply in any_reply()) {
        let mut three = BytesMut::from(&encode_flat(&reply, Protocol::Resp3)[..]);
        for cut in 0..three.len() {
            prop_assert_eq!(decode(&mut BytesMut::from(&three[..cut])), Ok(None));
        }
        prop_assert_eq!(decode(&mut three), Ok(Some(reply.clone())));
        prop_assert!(three.is_empty());
        let mut two = BytesMut::from(&encode_flat(&reply, Protocol::Resp2)[..]);
        prop_assert_eq!(decode(&mut two), Ok(Some(as_resp2(reply))));
    }

    #[test]
    fn replies_are_decoded_alike_however_they_are_split(replies in vec(any_reply(), 1..4), size in 1..20usize) {
        let bytes: Vec<u8> = replies.iter().flat_map(|reply| encode_flat(reply, Protocol::Resp3).to_vec()).collect();
        let mut decoder = Decoder::default();
        let mut input = BytesMut::new();
        let mut decoded = Vec::new();
        for piece in bytes.chunks(size) {
            input.extend_from_slice(piece);
            decoded.extend(std::iter::from_fn(|| decoder.decode(&mut input).expect("valid RESP")));
        }
        prop_assert_eq!(decoded, replies);
    }

    #[test]
    fn random_input_never_panics(bytes in vec(any::<u8>(), 0..200)) {
        let _ = parse(&bytes);
        let _ = decode(&mut BytesMut::from(&bytes[..]));
    }
}

proptest! {
    /// The in-place reader agrees with the parser, under either set of limits.
    #[test]
    fn in_place_reading_agrees_with_the_parser(
        words in vec(vec(any::<u8>(), 0..20), 1..8),
        trailing in vec(any::<u8>(), 0..20),
        corruption in proptest::option::of((any::<prop::sample::Index>(), any::<u8>())),
        cut in any::<prop::sample::Index>(),
    ) {
        let words: Vec<Bytes> = words.into_iter().map(Bytes::from).collect();
        let mut input = encode_command(&words);
        let whole = Some(input.len());
        input.extend(trailing);
        if let Some((place, byte)) = corruption {
            let place = place.index(input.len());
            input[place] = byte;
        }
        if corruption.is_none() {
            prop_assert_eq!(borrow_arguments(&input, 5, &mut SmallVec::<[&[u8]; 5]>::new()), whole.filter(|_| words.len() <= 5));
        }
        for input in [&input[..], &input[..cut.index(input.len())]] {
            let mut seen = SmallVec::<[&[u8]; 5]>::new();
            if let Some(length) = borrow_arguments(input, 5, &mut seen) {
                for limits in [Limits::UNAUTHENTICATED, Limits::CLIENT] {
                    let mut rest = BytesMut::from(input);
                    let read = Parser::new(limits).next(&mut rest);
                    let same_but_for_case = |read: &[Bytes]| {
                        read.len() == seen.len() && read.iter().zip(&seen).all(|(read, seen)| read.eq_ignore_ascii_case(seen))
                    };
                    prop_assert!(matches!(&read, Ok(Some(read)) if same_but_for_case(read)), "{:?}: {:?}", seen, read);
                    prop_assert_eq!(rest.len(), input.len() - length);
                }
            }
        }
    }
}

#[test]
fn excess_arguments_take_no_memory_and_the_next_command_is_read() {
    let command = |count: usize| format!("*{count}\r\n{}", "$1\r\na\r\n".repeat(count));
    let most = 200_000;
    let (mut parser, mut input) = (Parser::new(Limits { kept: most, ..Limits::CLIENT }), BytesMut::new());
    let too_many = command(most + 1);
    let (front, end) = too_many.split_at(too_many.len() - 1);
    for piece in front.as_bytes().chunks(60_000) {
        input.extend_from_slice(piece);
        assert_eq!((parser.next(&mut input), parser.held_bytes()), (Ok(None), 0));
        assert!(input.len() < 20 && input.starts_with(b"*200001\r\n"), "{input:?}");
    }
    input.extend_from_slice((end.to_owned() + &command(most)).as_bytes());
    assert_eq!(parser.next(&mut input), Err(ProtocolError::Words(most)));
    assert_eq!(parser.next(&mut input).map(|words| words.map(|words| words.len())), Ok(Some(most)));
    assert!(input.is_empty());
}

#[test]
fn dropped_arguments_count_toward_the_size_of_their_command() {
    let input = format!("*20\r\n{}", "$1\r\na\r\n".repeat(20));
    for (command, error) in [(100, ProtocolError::CommandTooBig), (200, ProtocolError::Words(2))] {
        for piece in 1..=input.len() {
            let (mut parser, mut buffer) =
                (Parser::new(Limits { kept: 2, command, ..Limits::CLIENT }), BytesMut::new());
            let result = input.as_bytes().chunks(piece).find_map(|bytes| {
                buffer.extend_from_slice(bytes);
                parser.next(&mut buffer).err()
            });
            assert_eq!(result.as_ref(), Some(&error), "in pieces of {piece}");
        }
    }
}
