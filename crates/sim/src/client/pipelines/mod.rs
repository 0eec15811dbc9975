//! Workloads that test the way from a client's connection to the heads: that each command runs once (`owned`), and that the commands of
//! a pipeline keep their order (`jobs` and `shared`).
//!
//! Each is a short [`Round`] on fresh keys, which is judged when its last pipeline has ended. So a history stays short, and a loss of
//! data spoils only the rounds that are running.

mod jobs;
mod owned;
mod shared;

use std::fmt;
use std::time::Duration;

use keyval_messages::client::Reply;
use keyval_pipeline::Ordering;
use rand::Rng;
use rand_chacha::ChaCha8Rng;

pub(crate) use jobs::Jobs;
pub(crate) use owned::OwnedKeys;
pub(crate) use shared::SharedKeys;

use super::outcome_of;
use crate::checker::CallOutcome;
use crate::clock::Time;
use crate::world::RequestOutcome;

/// Hash tags are the numbers below this.
pub(crate) const TAGS: u32 = 64;

pub(crate) const ORDERINGS: [Ordering; 3] = [Ordering::Causal, Ordering::Strict, Ordering::Slot];

/// A few pipelines on keys that nothing else uses.
pub(crate) trait Round: fmt::Debug {
    /// The name under which rounds of this kind are counted, and their violations are reported.
    fn name(&self) -> &'static str;

    /// The keys that may exist after the round.
    fn keys(&self) -> Vec<String>;

    /// Removes the hash tag from most keys, so that they can join key groups. It must precede [`Round::start`].
    fn untag(&mut self, _: &mut ChaCha8Rng) {}

    /// The first pipelines. They run concurrently.
    fn start(&mut self, random: &mut ChaCha8Rng) -> Vec<Pipeline>;

    /// Records the outcomes of a pipeline, and returns the pipelines that follow it.
    fn receive(&mut self, exchange: &Exchange, random: &mut ChaCha8Rng) -> Vec<Pipeline>;

    /// Checks the round's history. Only valid if none of its keys was lost or evicted.
    fn judge(&self) -> Result<(), String>;
}

/// The commands that one connection sends at once.
#[derive(Clone, Debug)]
pub(crate) struct Pipeline {
    /// Tells the concurrent pipelines of a round apart.
    pub client: usize,
    /// The arguments of each command, separated by spaces.
    pub commands: Vec<String>,
    pub route: Route,
    /// How long the client waits before it sends.
    pub pause: Duration,
}

/// Where a pipeline is sent.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Route {
    /// To the client port of the round's own node.
    Home(Ordering),
    /// To the client port of another node.
    Elsewhere(Ordering),
    /// To the cluster port of the presumed head of the round's first key.
    Head,
}

/// A pipeline that has ended.
#[derive(Debug)]
pub(crate) struct Exchange {
    pub client: usize,
    /// One for each command.
    pub outcomes: Vec<RequestOutcome>,
    pub start: Time,
    pub end: Time,
}

impl Pipeline {
    fn new(client: usize, commands: Vec<String>, route: Route) -> Self {
        Self { client, commands, route, pause: Duration::ZERO }
    }
}

/// Deletes the keys of finished rounds, so that they do not fill the nodes.
#[derive(Debug)]
pub(crate) struct Cleanup(pub Vec<String>);

impl Round for Cleanup {
    fn name(&self) -> &'static str {
        "pipeline_cleanup"
    }

    fn keys(&self) -> Vec<String> {
        self.0.clone()
    }

    fn start(&mut self, _: &mut ChaCha8Rng) -> Vec<Pipeline> {
        let commands = self.0.iter().map(|key| format!("DEL {key}")).collect();
        vec![Pipeline::new(0, commands, Route::Home(Ordering::Slot))]
    }

    fn receive(&mut self, exchange: &Exchange, _: &mut ChaCha8Rng) -> Vec<Pipeline> {
        let mut outcomes = exchange.outcomes.iter();
        self.0.retain(|_| !outcomes.next().is_some_and(is_success));
        Vec::new()
    }

    fn judge(&self) -> Result<(), String> {
        Ok(())
    }
}

/// The name of one of a round's keys.
pub(crate) fn key_name(tag: u32, round: u64, number: usize) -> String {
    format!("{{{tag}}}pipe:{round}:{number}")
}

/// Replaces a key's hash tag with one of three prefixes, three times in four. Returns whether it has.
fn untag_key(key: &mut String, random: &mut ChaCha8Rng) -> bool {
    let Some(family) = ["a", "b", "c"].get(random.gen_range(0..4_usize)) else { return false };
    let (_, name) = key.split_once("pipe:").expect("`key_name` has made the key");
    *key = format!("pipe:{family}:{name}");
    true
}

/// Like [`outcome_of`], but also knows the errors with which a transaction is refused.
fn classify(outcome: &RequestOutcome) -> CallOutcome {
    if has_code(outcome, &["EXECABORT", "CROSSSLOT"]) { CallOutcome::Refused } else { outcome_of(outcome) }
}

pub(crate) fn has_code(outcome: &RequestOutcome, codes: &[&str]) -> bool {
    matches!(outcome, RequestOutcome::Reply(Reply::Error(text)) if codes.iter().any(|code| text.starts_with(code)))
}

pub(crate) fn is_success(outcome: &RequestOutcome) -> bool {
    matches!(outcome, RequestOutcome::Reply(reply) if !matches!(reply, Reply::Error(_)))
}
