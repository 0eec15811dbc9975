//! Benchmarks RESP: parsing a batch of commands as a session does, and encoding replies.

use std::hint::black_box;

use bytes::{Bytes, BytesMut};
use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use keyval_messages::client::Reply;
use keyval_resp::{Limits, Parser, Protocol, encode};

/// Commands per batch.
const BATCH: usize = 64;

fn parse(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("parse");
    group.throughput(Throughput::Elements(BATCH as u64));
    let value = "x".repeat(64);
    let commands = [
        ("get", "*2\r\n$3\r\nGET\r\n$16\r\nkey:000000000042\r\n".to_owned()),
        ("set", format!("*3\r\n$3\r\nSET\r\n$16\r\nkey:000000000042\r\n$64\r\n{value}\r\n")),
    ];
    for (name, command) in commands {
        let input = BytesMut::from(command.repeat(BATCH).as_bytes());
        group.bench_function(name, |bencher| {
            let all = |mut input: BytesMut| {
                let mut parser = Parser::new(Limits::CLIENT);
                while let Ok(Some(words)) = parser.next(&mut input) {
                    black_box(words);
                }
            };
            bencher.iter_batched(|| input.clone(), all, BatchSize::SmallInput);
        });
    }
}

fn reply(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("encode");
    group.throughput(Throughput::Elements(BATCH as u64));
    let replies =
        [("ok", Reply::ok()), ("bulk", Reply::Bulk(Bytes::from(vec![b'x'; 64]))), ("integer", Reply::Integer(42))];
    for (name, reply) in replies {
        group.bench_function(name, |bencher| {
            let mut output = BytesMut::new();
            bencher.iter(|| {
                output.clear();
                (0..BATCH).for_each(|_| encode(black_box(&reply), Protocol::Resp2, &mut output));
                black_box(output.len())
            });
        });
    }
}

criterion_group!(benches, parse, reply);
criterion_main!(benches);
