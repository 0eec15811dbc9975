//! What AI frameworks ask of a large corpus: any of some words, the nearest vectors, and both.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use keyval_client::{Client, command};
use keyval_messages::client::Reply;

use super::PART;
use super::corpus::Corpus;
use crate::contest::{case, contest_by};
use crate::load::Measurement;
use crate::results::{Case, Recall, Results};
use crate::servers::{self, Peer};
use crate::stage::Stage;

const SIZES: [usize; 2] = [100_000, 500_000];
const QUICK_SIZE: usize = 3_000;
/// The last passages of the corpus are the queries, and are not loaded.
const QUERIES: usize = 100;
const NEIGHBOURS: usize = 10;
const PASSAGES_PER_USER: usize = 500;
const PIPELINE: usize = 100;
const TIMEOUT: Duration = Duration::from_secs(600);

const LOADING: &str = "Loading a passage";

/// Each command after its name. `<words>` and `<vector>` stand for those of a query, and `<n>` for
/// the number of a passage.
const COMMANDS: [(&str, &str); 7] = [
    ("A passage by its tag", "FT.SEARCH passages @id:{p<n>} NOCONTENT"),
    ("Any of eight words", "FT.SEARCH passages <words> NOCONTENT"),
    ("The same after ~", "FT.SEARCH passages ~(<words>) NOCONTENT DIALECT 2"),
    ("Their count", "FT.SEARCH passages <words> LIMIT 0 0"),
    ("The nearest ten", "FT.SEARCH passages *=>[KNN,10,@vector,$v] NOCONTENT DIALECT 2 PARAMS 2 v <vector>"),
    (
        "The same of one user",
        "FT.SEARCH passages @user:{u0}=>[KNN,10,@vector,$v] NOCONTENT DIALECT 2 PARAMS 2 v <vector>",
    ),
    ("Words and vector fused", "FT.HYBRID passages SEARCH ~(<words>) VSIM @vector $v PARAMS 2 v <vector>"),
];

fn case_of(what: &str, size: usize, commands: usize) -> Case {
    Case { commands: Some(commands as u32), ..case(PART, &format!("{what}, {size} passages"), (1, 1, 0)) }
}

pub(super) fn run(stage: &Stage, peers: &[Peer], results: &mut Results) -> Result<(), String> {
    let names = || COMMANDS.iter().map(|(what, _)| *what).chain([LOADING]);
    let mut sizes = if stage.quick { vec![QUICK_SIZE] } else { SIZES.to_vec() };
    sizes.retain(|size| names().any(|what| stage.wants(&case_of(what, *size, 0).title())));
    let Some(&largest) = sizes.last() else { return Ok(()) };
    stage.progress("preparing the passages")?;
    let corpus = stage.corpus.as_deref().map_or_else(|| Ok(Corpus::generate(largest + QUERIES)), Corpus::read)?;
    if corpus.texts.len() < largest + QUERIES {
        return Err(format!("--corpus needs {} passages, or a --filter that selects fewer", largest + QUERIES));
    }
    let create = format!(
        "FT.CREATE passages PREFIX 1 passage: SCHEMA id TAG user TAG text TEXT \
         vector VECTOR HNSW 6 TYPE FLOAT32 DIM {} DISTANCE_METRIC COSINE",
        corpus.dimensions
    );
    for peer in peers {
        exchange(peer, &[command(&create.split(' ').collect::<Vec<_>>())], 1)?;
    }

    let peer_names: Vec<&str> = peers.iter().map(|peer| peer.name.as_str()).collect();
    let mut loaded = 0;
    for size in sizes {
        let loading = case_of(LOADING, size, size - loaded);
        let load = |peer: usize, _| load(&peers[peer], &corpus, loaded..size);
        results.cases.push(contest_by(stage, &peer_names, 1, loading, load)?);
        loaded = size;
        for (what, text) in COMMANDS {
            let case = case_of(what, size, QUERIES);
            if stage.wants(&case.title()) {
                measure(stage, peers, &corpus, size, (case, text), results)?;
            }
        }
    }
    Ok(())
}

fn load(peer: &Peer, corpus: &Corpus, numbers: Range<usize>) -> Result<Measurement, String> {
    let write = |number: usize| {
        let head = format!("HSET passage:{number} id p{number} user u{} text", user_of(number));
        let mut arguments: Vec<Vec<u8>> = head.split(' ').map(Vec::from).collect();
        arguments.extend([corpus.texts[number].clone().into(), "vector".into(), corpus.blob(number)]);
        command(&arguments)
    };
    // keyval answers the last command once it has indexed the writes.
    let count = command(&["FT.SEARCH", "passages", "@id:{p0}", "LIMIT", "0", "0"]);
    let commands: Vec<_> = numbers.map(write).chain([count]).collect();
    Ok(exchange(peer, &commands, PIPELINE)?.0)
}

/// The passages of a user are spread over the first of [`SIZES`], as if all users wrote at once.
fn user_of(number: usize) -> usize {
    let users = SIZES[0] / PASSAGES_PER_USER;
    number / SIZES[0] * users + number % users
}

fn measure(
    stage: &Stage,
    peers: &[Peer],
    corpus: &Corpus,
    size: usize,
    (case, text): (Case, &str),
    results: &mut Results,
) -> Result<(), String> {
    let queries: Vec<usize> = (corpus.texts.len() - QUERIES..corpus.texts.len()).collect();
    let commands: Vec<_> = queries.iter().map(|query| encode(text, corpus, *query, size)).collect();
    // RediSearch has no FT.HYBRID before Redis 8.4.
    let others = peers[1..].iter().filter(|peer| exchange(peer, &commands[..1], 1).is_ok());
    let peers: Vec<&Peer> = peers[..1].iter().chain(others).collect();
    let names: Vec<&str> = peers.iter().map(|peer| peer.name.as_str()).collect();
    let replies = RefCell::new(BTreeMap::new());
    let case = contest_by(stage, &names, stage.rounds, case, |peer, _| {
        let (measurement, found) = exchange(peers[peer], &commands, 1)?;
        replies.borrow_mut().insert(names[peer], found);
        Ok(measurement)
    })?;
    if text.contains("KNN") {
        let candidates = (0..size).filter(|number| !text.contains("@user") || user_of(*number) == 0);
        let least = corpus.least_similarities(&queries, candidates, NEIGHBOURS);
        for (peer, replies) in replies.into_inner() {
            let mut hits = 0;
            for ((query, least), reply) in queries.iter().zip(&least).zip(replies) {
                hits += passages_of(reply).filter(|found| corpus.similarity(*query, *found) >= *least).count();
            }
            let share = hits as f64 / (QUERIES * NEIGHBOURS) as f64;
            stage.say(format_args!("    {peer:<16} recall {share:.3}"));
            results.recalls.push(Recall { what: case.what.clone(), peer: peer.to_owned(), share });
        }
    }
    results.cases.push(case);
    Ok(())
}

fn encode(text: &str, corpus: &Corpus, query: usize, size: usize) -> Vec<u8> {
    // A short passage borrows from the ones before it. Words below three letters are mostly stop words.
    let passages = corpus.texts[..=query].iter().rev();
    let words = passages.flat_map(|passage| passage.split(|letter: char| !letter.is_alphanumeric()));
    let words = words.filter(|word| word.len() > 3).take(8).collect::<Vec<_>>().join("|");
    let argument = |word: &str| match word {
        "<vector>" => corpus.blob(query),
        _ => word.replace(',', " ").replace("<words>", &words).replace("<n>", &(query * 997 % size).to_string()).into(),
    };
    command(&text.split(' ').map(argument).collect::<Vec<_>>())
}

fn passages_of(reply: Reply) -> impl Iterator<Item = usize> {
    let items = if let Reply::Array(items) = reply { items } else { Vec::new() };
    items.into_iter().skip(1).filter_map(|key| servers::text(key).strip_prefix("passage:")?.parse().ok())
}

/// Sends the commands on one connection, so many at a time. An error reply is a failure.
fn exchange(peer: &Peer, commands: &[Vec<u8>], pipeline: usize) -> Result<(Measurement, Vec<Reply>), String> {
    let mut client = Client::connect(&peer.addresses[0], None, TIMEOUT).map_err(|error| error.to_string())?;
    let mut replies = Vec::with_capacity(commands.len());
    let start = Instant::now();
    let cpu_before = peer.cpu.spent()?;
    for batch in commands.chunks(pipeline) {
        client.send(&batch.concat()).map_err(|error| error.to_string())?;
        for _ in batch {
            match client.receive().map_err(|error| error.to_string())? {
                Reply::Error(error) => return Err(error.into_owned()),
                reply => replies.push(reply),
            }
        }
    }
    let mut measurement = Measurement::new(start.elapsed(), peer.cpu.spent()?.saturating_sub(cpu_before));
    measurement.commands = commands.len() as u64;
    Ok((measurement, replies))
}
