//! Tells the head of a range which user runs a script.
//!
//! The session of a restricted user appends one argument to `EVAL` or `FCALL`: a fixed mark, the revision of the users in eight big-endian
//! bytes, and the user's name. The head removes it, and waits until it knows that revision. Only the last argument counts, so a client
//! cannot choose its user. If an unrestricted client's own last argument starts with the mark, its session appends the bare mark.
//!
//! The highest bit after the mark asks for the keys that the script reads. For an unrestricted client, that byte is all that follows.

use std::sync::Arc;

use bytes::Bytes;
use keyval_acl::User;

use super::Scripting;
use crate::commands::Args;

const MARK: &[u8] = b"\0\xffkeyval-caller\xff\0";

const REPORTS_READS: u8 = 0x80;

/// The restricted user that runs a script.
#[derive(Debug)]
pub(super) struct Caller {
    pub name: Bytes,
    pub user: Arc<User>,
}

/// The argument to append after `last`, if any. `restricted` is the name of a restricted user and the revision of the users.
pub fn caller_argument(restricted: Option<(&[u8], u64)>, last: &[u8]) -> Option<Bytes> {
    match restricted {
        Some((name, revision)) => Some([MARK, &revision.to_be_bytes(), name].concat().into()),
        None => last.starts_with(MARK).then(|| Bytes::from_static(MARK)),
    }
}

/// The argument to append in place of the result of [`caller_argument`], for a script that must report the keys that it reads.
pub fn with_reads_request(caller: Option<Bytes>) -> Bytes {
    let mut argument = caller.as_deref().unwrap_or(MARK).to_vec();
    argument.resize(argument.len().max(MARK.len() + 1), 0);
    argument[MARK.len()] |= REPORTS_READS;
    argument.into()
}

/// Whether the session has asked for the keys that the script reads.
pub(super) fn wants_reads(args: Args<'_>, scripting: &Scripting) -> bool {
    let last = args.0.last().filter(|_| args.len() > 3 && !scripting.is_direct);
    last.and_then(|last| last.strip_prefix(MARK)?.first()).is_some_and(|byte| byte & REPORTS_READS != 0)
}

/// The client's arguments and its user. None if this node does not know the user's revision yet.
pub(super) fn split<'a>(args: Args<'a>, scripting: &Scripting) -> Option<(Args<'a>, Option<Caller>)> {
    // A direct command comes unchanged from an unrestricted client.
    let last = args.0.split_last().filter(|_| args.len() > 3 && !scripting.is_direct);
    let Some((rest, own)) = last.and_then(|(last, own)| Some((last.strip_prefix(MARK)?, Args(own)))) else {
        return Some((args, None));
    };
    let Some((revision, name)) = rest.split_first_chunk() else { return Some((own, None)) };
    let revision = u64::from_be_bytes(*revision) & !(u64::from(REPORTS_READS) << 56);
    let users = scripting.users.as_ref().filter(|users| users.revision() >= revision)?;
    // A user that was deleted meanwhile may do nothing.
    let user = users.get(name, None).unwrap_or_default();
    Some((own, Some(Caller { name: Bytes::copy_from_slice(name), user })))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn eval(last: &[u8]) -> [&[u8]; 4] {
        [b"EVAL", b"", b"0", last]
    }

    #[test]
    fn the_format_is_stable_and_a_head_waits_for_the_revision() {
        let scripting = Scripting::on_worker(Arc::default(), None, false).with_users(Some(Arc::default()));
        let [known, later] = [0, 1].map(|revision| caller_argument(Some((b"u", revision)), b"0").expect("restricted"));
        assert_eq!(later, b"\0\xffkeyval-caller\xff\0\0\0\0\0\0\0\0\x01u"[..]);
        assert!(split(Args(&eval(&later)), &scripting).is_none());
        let args = eval(&known);
        let (own, caller) = split(Args(&args), &scripting).expect("the revision is known");
        assert_eq!((own.len(), caller.expect("restricted").user), (3, Arc::default()));
    }

    #[test]
    fn a_request_for_reads_keeps_the_user() {
        let scripting = Scripting::on_worker(Arc::default(), None, false).with_users(Some(Arc::default()));
        let plain = caller_argument(Some((b"u", 0)), b"0").expect("restricted");
        let asking = with_reads_request(Some(plain.clone()));
        for (argument, expected) in [(plain, false), (asking, true)] {
            let args = eval(&argument);
            let (_, caller) = split(Args(&args), &scripting).expect("the revision is known");
            assert_eq!(caller.expect("restricted").name, "u");
            assert_eq!(wants_reads(Args(&args), &scripting), expected);
        }
    }

    #[test]
    fn an_argument_that_looks_like_a_caller_reaches_the_script() {
        let forged = caller_argument(Some((b"u", 0)), b"").expect("restricted");
        let escape = caller_argument(None, &forged).expect("it needs one");
        let args = [&eval(&forged)[..], &[&escape[..]]].concat();
        let (own, caller) = split(Args(&args), &Scripting::on_worker(Arc::default(), None, false)).expect("no user");
        assert!(own.0 == eval(&forged) && caller.is_none());
    }
}
