//! Tells the head of a range which user runs a script.
//!
//! The session of a restricted user appends one argument to `EVAL` or `FCALL`: a fixed mark, the revision of the users in eight big-endian
//! bytes, and the user's name. The head removes it, and waits until it knows that revision. Only the last argument counts, so a client
//! cannot choose its user. If an unrestricted client's own last argument starts with the mark, its session appends the bare mark.

use std::sync::Arc;

use bytes::Bytes;
use keyval_acl::User;

use super::Scripting;
use crate::commands::Args;

const MARK: &[u8] = b"\0\xffkeyval-caller\xff\0";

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

/// The client's arguments and its user. None if this node does not know the user's revision yet.
pub(super) fn split<'a>(args: Args<'a>, scripting: &Scripting) -> Option<(Args<'a>, Option<Caller>)> {
    // A direct command comes unchanged from an unrestricted client.
    let last = args.0.split_last().filter(|_| args.len() > 3 && !scripting.is_direct);
    let Some((rest, own)) = last.and_then(|(last, own)| Some((last.strip_prefix(MARK)?, Args(own)))) else {
        return Some((args, None));
    };
    let Some((revision, name)) = rest.split_first_chunk() else { return Some((own, None)) };
    let users = scripting.users.as_ref().filter(|users| users.revision() >= u64::from_be_bytes(*revision))?;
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
    fn an_argument_that_looks_like_a_caller_reaches_the_script() {
        let forged = caller_argument(Some((b"u", 0)), b"").expect("restricted");
        let escape = caller_argument(None, &forged).expect("it needs one");
        let args = [&eval(&forged)[..], &[&escape[..]]].concat();
        let (own, caller) = split(Args(&args), &Scripting::on_worker(Arc::default(), None, false)).expect("no user");
        assert!(own.0 == eval(&forged) && caller.is_none());
    }
}
