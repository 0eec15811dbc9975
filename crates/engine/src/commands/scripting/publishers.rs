//! Tells whether a command may publish a message, without running it.
//!
//! A script may publish if its source or library contains "publish" in any case, or if one of its arguments is the name of such a
//! command. A script that assembles or decodes the name is not recognised.

use std::sync::atomic::{AtomicU64, Ordering};

use keyval_messages::scripts::Scripts;
use smallvec::SmallVec;
use twox_hash::XxHash3_64;

use super::{ScriptKind, Sha, split_revision};
use crate::commands::{Args, Call, publish, transaction};

const ENTRIES: usize = 4096;

const SHA_DIGITS: usize = 40;

/// The bit of an entry that marks a source which may publish. The other bits are the hash of its SHA-1.
const MAY_PUBLISH: u64 = 1;

/// Remembers which stored scripts and libraries may publish, so that their sources are not searched for each call.
#[derive(Debug)]
pub struct Publishers(Box<[AtomicU64]>);

impl Default for Publishers {
    fn default() -> Self {
        Self(std::iter::repeat_with(AtomicU64::default).take(ENTRIES).collect())
    }
}

impl Publishers {
    /// Whether a command or an `EXEC` request may publish. A script that is not among `scripts` may.
    pub fn may_publish(&self, args: Args<'_>, scripts: &Scripts) -> bool {
        let may_publish = |args: Args<'_>| self.command_may_publish(args, scripts);
        transaction::any_queued(args, may_publish).unwrap_or_else(|| may_publish(args))
    }

    fn command_may_publish(&self, args: Args<'_>, scripts: &Scripts) -> bool {
        let Some(name) = args.0.first() else { return false };
        if !name.first().is_some_and(|first| matches!(*first | 0x20, b'e' | b'f')) {
            return is_publish(name);
        }
        let Some(kind) = Call::new(args).and_then(|call| ScriptKind::of(call.command)) else { return false };
        args.0[2..].iter().any(|argument| is_publish(argument))
            || self.script_may_publish(kind, args.0[1], scripts).unwrap_or(true)
    }

    /// None for an unknown script or function.
    fn script_may_publish(&self, kind: ScriptKind, script: &[u8], scripts: &Scripts) -> Option<bool> {
        let name = || split_revision(script).map_or(script, |(name, _)| name);
        match kind {
            ScriptKind::Source => Some(mentions_publish(script)),
            ScriptKind::Sha => {
                let sha = if script.len() == SHA_DIGITS { script } else { name() };
                self.cached(sha, || Some(&scripts.scripts.get(Sha::parse(sha)?.as_str())?.source[..]))
            }
            ScriptKind::Function => {
                let name: SmallVec<[u8; 64]> = name().iter().map(u8::to_ascii_lowercase).collect();
                let (library, _) = scripts.function(str::from_utf8(&name).ok()?)?;
                self.cached(library.sha.as_bytes(), || Some(&library.source[..]))
            }
        }
    }

    fn cached<'a>(&self, sha: &[u8], source: impl FnOnce() -> Option<&'a [u8]>) -> Option<bool> {
        let hash = XxHash3_64::oneshot(sha) & !MAY_PUBLISH;
        let entry = &self.0[(hash >> 32) as usize % ENTRIES];
        let known = entry.load(Ordering::Relaxed);
        if known & !MAY_PUBLISH == hash {
            return Some(known & MAY_PUBLISH != 0);
        }
        let may_publish = mentions_publish(source()?);
        entry.store(hash | u64::from(may_publish), Ordering::Relaxed);
        Some(may_publish)
    }
}

fn is_publish(name: &[u8]) -> bool {
    publish::lookup(Args(&[name])).is_some()
}

fn mentions_publish(source: &[u8]) -> bool {
    const NAME: &[u8] = b"publish";
    source.windows(NAME.len()).any(|window| window.eq_ignore_ascii_case(NAME))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use keyval_messages::scripts::{Function, Library, Script, ScriptFlags};

    use super::*;

    const LOUD: &str = "redis.call('sPublish',1,2)";
    const QUIET: &str = "redis.call(unpack(ARGV))";

    fn sha(source: &str) -> String {
        Sha::of(source.as_bytes()).as_str().to_owned()
    }

    fn stored() -> Scripts {
        let mut scripts = Scripts::default();
        for (name, text) in [("loud", LOUD), ("quiet", QUIET)] {
            let source = Bytes::from(text);
            scripts.scripts.insert(sha(text), Script { source: source.clone(), cached_at: None });
            let function = Function { name: name.into(), description: None, flags: ScriptFlags::default() };
            let functions = [(name.to_owned(), function)].into();
            scripts.libraries.insert(name.into(), Library { name: name.into(), sha: sha(text), source, functions });
        }
        scripts
    }

    #[test]
    fn a_command_may_publish_if_it_or_its_script_names_publish() {
        let cases = [
            ("SPUBLISH c m".to_owned(), true),
            ("SET publish publish".to_owned(), false),
            ("EXISTS a b publish".to_owned(), false),
            (format!("EVAL {LOUD} 0"), true),
            (format!("EVAL {QUIET} 0 SET published 1"), false),
            (format!("EVAL {QUIET} 0 Publish c m"), true),
            (format!("EVALSHA {} 0", sha(LOUD)), true),
            (format!("EVALSHA {}@3 0", sha(QUIET)), false),
            (format!("EVALSHA {} 0", sha("unknown")), true),
            ("FCALL loud 0".to_owned(), true),
            ("FCALL QUIET@3 0".to_owned(), false),
            ("FCALL unknown 0".to_owned(), true),
            ("EXEC k 0 3 SET k publish 3 FCALL quiet 0".to_owned(), false),
            ("EXEC k 0 3 SET k v 3 PUBLISH c m".to_owned(), true),
            ("EXEC k 0 3 SET k v 3 FCALL loud 0".to_owned(), true),
        ];
        let (publishers, scripts) = (Publishers::default(), stored());
        // The second pass is answered from the cache.
        for (line, expected) in cases.iter().chain(&cases) {
            let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            assert_eq!(publishers.may_publish(Args(&args), &scripts), *expected, "{line}");
        }
    }
}
