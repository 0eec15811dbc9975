//! The queue of push messages (pub/sub, invalidations, `MONITOR` lines) for one client. Any thread fills it, and the client's session
//! drains it.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use actix::{Message, Recipient};
use bytes::Bytes;
use keyval_broker::Push;

use crate::actors::runtime::mailbox::deliver;
use crate::actors::runtime::sync::lock;

/// The marker stored in `PushQueue::bytes` once the queue has exceeded its limit.
const OVERFLOWED: usize = usize::MAX;

/// A message also keeps the rest of its `PUBLISH` command alive.
const COMMAND_BYTES: usize = 32;

/// The reference count of a shared buffer, and the rounding of a very short one.
const SHARED_BYTES: usize = 48;
const PAGE_BYTES: usize = 4 << 10;

/// The session counts its queue toward `client.memory_limit` each time that it has grown by this much.
const REPORTED_BYTES: usize = 64 << 10;

/// Tells a session that its queue is no longer empty, has grown, or has overflowed.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct Pushed;

#[derive(Debug, Default)]
pub struct PushQueue {
    pushes: Mutex<VecDeque<Push>>,
    /// The approximate size of `pushes`. Written only under its lock, but read without it.
    bytes: AtomicUsize,
    /// Set once the session is closing, and writes no more pushes.
    is_closed: AtomicBool,
    session: Mutex<Option<Recipient<Pushed>>>,
}

impl PushQueue {
    /// Names the session to wake from now on, and wakes it if the previous one has left it something to do.
    pub fn set_session(&self, session: Recipient<Pushed>) {
        let pushes = lock(&self.pushes);
        if !pushes.is_empty() || self.has_overflowed() {
            deliver(&session, Pushed);
        }
        *lock(&self.session) = Some(session);
    }

    /// Adds a push. Beyond `limit` bytes the queue is dropped, and the session must disconnect its client.
    pub fn push(&self, push: Push, limit: usize) {
        let mut pushes = lock(&self.pushes);
        let is_flush = matches!(push, Push::Invalidate(None) | Push::Redirected(None));
        if self.has_overflowed() || is_flush && pushes.back() == Some(&push) {
            return;
        }
        let bytes = self.bytes() + size(&push);
        let needs_session =
            pushes.is_empty() || bytes > limit || bytes / REPORTED_BYTES != self.bytes() / REPORTED_BYTES;
        if bytes > limit {
            *pushes = VecDeque::new();
            self.bytes.store(OVERFLOWED, Ordering::Release);
        } else {
            pushes.push_back(push);
            self.bytes.store(bytes, Ordering::Release);
        }
        if needs_session && let Some(session) = &*lock(&self.session) {
            deliver(session, Pushed);
        }
    }

    /// Removes and returns the oldest push messages, stopping once they add up to `enough` bytes.
    pub fn take(&self, enough: usize) -> Vec<Push> {
        let (mut pushes, mut taken, mut bytes) = (lock(&self.pushes), Vec::new(), 0);
        while bytes < enough
            && let Some(push) = pushes.pop_front()
        {
            bytes += size(&push);
            taken.push(push);
        }
        self.bytes.fetch_sub(bytes, Ordering::Release);
        if pushes.is_empty() {
            *pushes = VecDeque::new();
        }
        taken
    }

    /// Removes and returns the invalidations of the keys for which `is_due` holds. It gets None for an invalidation of all keys.
    pub fn take_invalidations(&self, is_due: impl Fn(Option<&Bytes>) -> bool) -> Vec<Push> {
        let mut pushes = lock(&self.pushes);
        let mut taken = Vec::new();
        let mut bytes = 0;
        pushes.retain_mut(|push| {
            let size_before = size(push);
            let is_kept = match push {
                Push::Invalidate(None) if is_due(None) => {
                    taken.push(Push::Invalidate(None));
                    false
                }
                Push::Invalidate(Some(keys)) => {
                    let due: Vec<Bytes> = keys.extract_if(.., |key| is_due(Some(key))).collect();
                    taken.extend((!due.is_empty()).then_some(Push::Invalidate(Some(due))));
                    !keys.is_empty()
                }
                _ => true,
            };
            bytes += size_before - if is_kept { size(push) } else { 0 };
            is_kept
        });
        self.bytes.fetch_sub(bytes, Ordering::Release);
        taken
    }

    /// About how much memory the pushes take. Zero if there are none.
    #[inline]
    pub fn bytes(&self) -> usize {
        Some(self.bytes.load(Ordering::Acquire)).filter(|bytes| *bytes != OVERFLOWED).unwrap_or(0)
    }

    pub fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
    }

    /// Whether the client will receive no more pushes, although its connection may still be open.
    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire) || self.has_overflowed()
    }

    pub fn has_overflowed(&self) -> bool {
        self.bytes.load(Ordering::Acquire) == OVERFLOWED
    }
}

/// The most memory that a push takes.
fn size(push: &Push) -> usize {
    let contents = match push {
        Push::Message(publication, _) => {
            allocation(COMMAND_BYTES + publication.channel.len()) + allocation(publication.message.len())
        }
        Push::Monitor(line) => allocation(line.len()),
        Push::Subscription { name, .. } => name.as_ref().map_or(0, |name| allocation(name.len())),
        Push::Invalidate(keys) | Push::Redirected(keys) => {
            keys.iter().flatten().map(|key| size_of::<Bytes>() + allocation(key.len())).sum()
        }
    };
    // The queue grows by doubling.
    2 * size_of::<Push>() + contents
}

/// The most memory of a shared buffer of this length. The allocator rounds a length up by at most a
/// quarter, but does not touch the pages beyond the end.
fn allocation(length: usize) -> usize {
    SHARED_BYTES + length + (length / 4).min(PAGE_BYTES)
}
