//! Queries on an index of hashes, on one node without persistence. Only the servers that have the `FT.*` commands take part.

mod corpus;
mod retrieval;

use keyval_messages::client::Reply;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::compare;
use super::contest::{case, contest_by};
use super::load::protocol::{Codec, Op, Verb};
use super::load::sequence::Sequence;
use super::load::template::{Exchange, Template};
use super::load::{Load, Measurement};
use super::results::{Case, Results};
use super::servers::{self, Folder, Peer};
use super::stage::Stage;

/// The name of this part in results files.
pub(super) const PART: &str = "search";

const CONNECTIONS: usize = 4;

const CREATE: &str = "FT.CREATE books PREFIX 1 book: SCHEMA id TAG text TEXT number NUMERIC SORTABLE";

/// The words that all documents have, besides one of their own.
const COMMON_WORDS: usize = 40;

/// The beginning of a reply with one document, and of one with ten.
const ONE: &str = "*3\r\n:1\r\n";
const TEN: &str = "*21\r\n:";

pub(super) fn run(stage: &Stage, results: &mut Results) -> Result<(), String> {
    let folder = Folder::new()?;
    let cores = results.cores.clone();
    let mut peers = compare::start(stage, &folder, 1, &cores, results)?;
    let create: Vec<&str> = CREATE.split(' ').collect();
    let has_created = |peer: &Peer| servers::ask(&peer.addresses[0], &create) == Ok(Reply::ok());
    let others = peers.split_off(1);
    if !has_created(&peers[0]) {
        return Err(format!("keyval has refused {CREATE}"));
    }
    peers.extend(others.into_iter().filter(has_created));

    let documents: u32 = if stage.quick { 1_000 } else { 20_000 };
    let send = |peer: &Peer, step: Exchange<'_>, sequence: Sequence| -> Result<Measurement, String> {
        let load = Load::at(peer, sequence, Codec::Template(Template::new(&[step], documents)), 1, CONNECTIONS);
        stage.counted(&peer.cpu, || load.run_through(&peer.cpu, &cores))
    };
    let words: Vec<String> = (0..COMMON_WORDS).map(|number| format!("common{number}")).collect();
    let write = format!("HSET book:<n> id t<n> number <n> text rare<n>,{}", words.join(","));
    for peer in &peers {
        send(peer, (&write, ":"), Sequence::Each { verb: Verb::Set, first: 0, count: documents, step: 1 })?;
        // keyval answers once it has indexed the writes, which must not count toward the first case.
        servers::ask(&peer.addresses[0], &["FT.SEARCH", "books", "*", "LIMIT", "0", "0"])?;
    }

    // A query that visits every document runs less often.
    let many = documents / 4;
    let few = documents / 200;
    let last_page = format!("FT.SEARCH books * SORTBY number LIMIT {} 10", documents - 10);
    let cases = [
        ("A tag with one hit", ("FT.SEARCH books @id:{t<n>}", ONE), many),
        ("A word with one hit", ("FT.SEARCH books rare<n>", ONE), many),
        ("A word in every document", ("FT.SEARCH books common7", TEN), few),
        ("The last page, sorted", (last_page.as_str(), TEN), few),
        ("EXPIRE of a document", ("EXPIRE book:<n> 3600", ":1\r\n"), many),
    ];
    let names: Vec<&str> = peers.iter().map(|peer| peer.name.as_str()).collect();
    for (what, step, commands) in cases {
        let case = Case { commands: Some(commands), ..case(PART, what, (1, CONNECTIONS, 0)) };
        if stage.wants(&case.title()) {
            let measure = |index: usize, round: usize| send(&peers[index], step, random_documents(commands, round));
            results.cases.push(contest_by(stage, &names, stage.rounds, case, measure)?);
        }
    }
    retrieval::run(stage, &peers, results)
}

fn random_documents(count: u32, round: usize) -> Sequence {
    let mut random = ChaCha8Rng::seed_from_u64(round as u64);
    Sequence::Listed((0..count).map(|_| Op { verb: Verb::Set, key: random.r#gen() }).collect())
}
