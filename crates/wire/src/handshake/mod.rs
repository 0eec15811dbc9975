//! The peer handshake, which identifies and authenticates the other end of a connection.
//!
//! Both sides first send four magic bytes. The caller then sends a greeting: its protocol versions, mesh, node id and
//! incarnation, the node that it expects, the lane, and a nonce. The called side checks the greeting and replies with a
//! challenge: its own identity, a nonce, and a proof that it knows the mesh secret. The caller verifies that, sends its own
//! proof, and receives a welcome.
//!
//! A proof is an HMAC-SHA256 (RFC 2104) over the fields of both sides, with a label for each direction so that it cannot be reflected.
//! Without a secret the key is empty and the flow is the same. Messages after the handshake are not signed, so an attacker who
//! can modify packets between two nodes can impersonate either.
//!
//! From feature level 6 the caller also proves each [`PeerKey`] that it has, and the called side then proves the one that they share.
//! The caller goes first, so that an unknown caller gets nothing against which to test password guesses. A member has the
//! mesh's key, so a caller that proves none can only ask to join, and only if [`LocalState::keyless_refusal`] allows it.
//!
//! During a rotation the caller accepts several secrets, and answers with the one that the called side has proved. The called side
//! proves only one, so the messages are the same as without a rotation.
//!
//! Each kind of mismatch has its own refusal, which is sent to the other side and logged by both. No other message is accepted
//! before the welcome. [`Caller`] and [`Called`] consume and produce bytes, and have no socket, clock or randomness. The actor
//! supplies fresh nonces, enforces [`TIME_LIMIT`], and after a refusal flushes the output and closes the connection.
//!
//! The greeting and the answers have the same format in all protocol versions, so any two nodes can report that they share no version.

mod binding;
mod proof;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use bytes::{Buf, BytesMut};

use super::codec;
use super::frame::{self, Frames, HANDSHAKE_LIMIT};
pub use binding::Binding;
use keyval_messages::peer::{Credentials, Greeting, HandshakeReply, Lane, MAGIC, PeerKey, PeerRefusal, Proof};
use keyval_types::{FeatureLevel, Incarnation, MeshId, NodeId, Version};
pub use proof::key_of_password;
use proof::{Direction, Transcript};

/// The actor closes a connection without a refusal if its handshake takes longer. Such a peer is unhealthy or not a keyval node.
pub const TIME_LIMIT: Duration = Duration::from_secs(2);

/// Fresh random bytes, new for each connection.
pub type Nonce = [u8; 16];

/// This node's identity, secrets and roster, which a handshake is checked against. It is rebuilt whenever the dictionary changes.
#[derive(Clone, PartialEq, Eq)]
pub struct LocalState {
    /// The oldest and the newest protocol version that this node supports.
    pub versions: (u16, u16),
    /// This node's mesh, if it has joined one.
    pub mesh: Option<MeshId>,
    /// This node's id.
    pub node: NodeId,
    /// This node's incarnation.
    pub incarnation: Incarnation,
    /// `mesh.secret`; empty when none is set.
    pub secret: Vec<u8>,
    /// The authentication keys that this node proves it knows, and accepts from peers.
    pub keys: Vec<PeerKey>,
    /// Why this connection's peer is refused if it proves none of `keys`. `None` if the peer needs no key.
    pub keyless_refusal: Option<PeerRefusal>,
    /// The version of the dictionary that `roster` comes from.
    pub version: Version,
    /// The roster members with their listed incarnations. `None` while this node has no dictionary. Any node of the same mesh is then
    /// accepted, since only a peer can supply the dictionary.
    pub roster: Option<BTreeMap<NodeId, Incarnation>>,
    /// The nodes that were removed from the roster.
    pub gone: BTreeSet<NodeId>,
    /// Those of `gone` that were removed because they were absent, and not by an operator.
    pub expired: BTreeSet<NodeId>,
    /// The incarnation of each node that has an open control connection. A node is removed as soon as its connection breaks, so that a
    /// quick restart is not mistaken for a duplicate node id.
    pub living: BTreeMap<NodeId, Incarnation>,
}

/// The other end of a connection, after a successful handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The peer's id.
    pub node: NodeId,
    /// The peer's incarnation.
    pub incarnation: Incarnation,
    /// The peer's mesh, if it has joined one.
    pub mesh: Option<MeshId>,
    /// The class of traffic that this connection carries: control, data or bulk.
    pub lane: Lane,
    /// The negotiated protocol version.
    pub version: u16,
    /// Whether the caller has no mesh yet. The connection may then carry only [`keyval_messages::joining::JoinMessage`].
    pub joining: bool,
    /// Whether both sides have proved that they know the same `PeerKey`.
    pub shares_key: bool,
}

/// The side that refused a handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// This node refused the peer.
    Ours,
    /// The peer refused this node, and sent the reason.
    Theirs,
}

/// The handshake has failed. The actor must flush the output and close the connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct Refused {
    /// The side that refused.
    pub by: Side,
    /// The reason for the refusal.
    pub why: PeerRefusal,
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.by {
            Side::Ours => write!(f, "refused: {}", self.why),
            Side::Theirs => write!(f, "the other side refused: {}", self.why),
        }
    }
}

impl From<PeerRefusal> for Refused {
    fn from(why: PeerRefusal) -> Self {
        Self { by: Side::Ours, why }
    }
}

/// The handshake state of the node that dialled the connection.
#[derive(Debug)]
pub struct Caller {
    greeting: Greeting,
    state: CallerState,
}

#[derive(Debug)]
enum CallerState {
    Magic,
    Challenge,
    /// Waiting for the final welcome. Holds the peer's identity, the nonce from its challenge, and the index of the secret that it proved.
    Welcome(Peer, Nonce, usize),
}

impl Caller {
    /// Starts a handshake, and appends the magic bytes and the greeting to `output`. `to` is the node that the roster lists at
    /// the dialled address, or `None` if only the address is known.
    pub fn new(known: &LocalState, to: Option<NodeId>, lane: Lane, nonce: Nonce, output: &mut BytesMut) -> Self {
        let greeting = Greeting {
            versions: known.versions,
            mesh: known.mesh,
            node: known.node,
            incarnation: known.incarnation,
            to,
            lane,
            nonce,
            version: known.version,
        };
        output.extend_from_slice(&MAGIC);
        send(&greeting, output);
        Self { greeting, state: CallerState::Magic }
    }

    /// Consumes received bytes from `input`, and appends the bytes to send to `output`. Returns the peer once its welcome has
    /// arrived. Any bytes after the welcome stay in `input`.
    ///
    /// # Errors
    /// If this node or the peer refuses the handshake.
    pub fn receive(
        &mut self,
        known: &LocalState,
        input: &mut BytesMut,
        output: &mut BytesMut,
    ) -> Result<Option<Peer>, Refused> {
        self.receive_any(std::slice::from_ref(known), input, output)
    }

    /// Like [`Self::receive`], with one state for each secret that the peer may prove. There is at least one, and they differ only in
    /// the secret and the keys.
    pub fn receive_any(
        &mut self,
        accepted: &[LocalState],
        input: &mut BytesMut,
        output: &mut BytesMut,
    ) -> Result<Option<Peer>, Refused> {
        loop {
            match &self.state {
                CallerState::Magic => {
                    if !take_magic(input)? {
                        return Ok(None);
                    }
                    self.state = CallerState::Challenge;
                }
                CallerState::Challenge => match take::<HandshakeReply>(input)? {
                    None => return Ok(None),
                    Some(answer) => self.state = self.on_challenge(accepted, answer, output)?,
                },
                CallerState::Welcome(peer, nonce, index) => {
                    let known = &accepted[*index];
                    return take(input)?.map(|answer| self.on_welcome(known, *peer, *nonce, answer)).transpose();
                }
            }
        }
    }

    /// This end of the connection and the index of its secret, once the peer has proved one.
    pub fn binding(&self) -> Option<(Binding, usize)> {
        let CallerState::Welcome(peer, nonce, index) = &self.state else { return None };
        Some((Binding::new(&self.transcript(*peer, *nonce), true), *index))
    }

    fn transcript(&self, peer: Peer, nonce: Nonce) -> Transcript<'_> {
        let Peer { version, mesh, node, incarnation, .. } = peer;
        Transcript { greeting: &self.greeting, version, mesh, node, incarnation, nonce }
    }

    fn on_welcome(
        &self,
        known: &LocalState,
        peer: Peer,
        nonce: Nonce,
        answer: HandshakeReply,
    ) -> Result<Peer, Refused> {
        match answer {
            HandshakeReply::Welcome => match &known.keyless_refusal {
                Some(refusal) => Err(refusal.clone().into()),
                None => Ok(peer),
            },
            HandshakeReply::KeyedWelcome { proof, .. } => {
                self.transcript(peer, nonce)
                    .proven_key(&known.keys, Direction::FromCalled, &[Proof(proof)])
                    .ok_or(PeerRefusal::BadSecret)?;
                Ok(Peer { shares_key: true, ..peer })
            }
            HandshakeReply::Refused(why) => Err(Refused { by: Side::Theirs, why }),
            HandshakeReply::Challenge { .. } => Err(PeerRefusal::Unexpected.into()),
        }
    }

    fn on_challenge(
        &self,
        accepted: &[LocalState],
        answer: HandshakeReply,
        output: &mut BytesMut,
    ) -> Result<CallerState, Refused> {
        let known = &accepted[0];
        let (version, mesh, node, incarnation, nonce, proof) = match answer {
            HandshakeReply::Challenge { version, mesh, node, incarnation, nonce, proof } => {
                (version, mesh, node, incarnation, nonce, proof)
            }
            HandshakeReply::Refused(why) => return Err(Refused { by: Side::Theirs, why }),
            HandshakeReply::Welcome | HandshakeReply::KeyedWelcome { .. } => return Err(PeerRefusal::Unexpected.into()),
        };
        if !(known.versions.0..=known.versions.1).contains(&version) {
            return Err(PeerRefusal::BadVersion { mine: known.versions }.into());
        }
        if known.mesh.is_some() && mesh != known.mesh {
            return Err(PeerRefusal::WrongMesh { mine: known.mesh }.into());
        }
        if self.greeting.to.is_some_and(|to| to != node) {
            return Err(PeerRefusal::WrongNode { mine: node }.into());
        }
        known.check_incarnation(node, incarnation)?;
        let transcript = Transcript { greeting: &self.greeting, version, mesh, node, incarnation, nonce };
        // A peer that has not authenticated itself does not get this node's proof.
        let is_proved = |state: &LocalState| transcript.proves(&state.secret, Direction::FromCalled, &proof);
        let index = accepted.iter().position(is_proved).ok_or(PeerRefusal::BadSecret)?;
        send(&transcript.credentials(&accepted[index].secret, &accepted[index].keys), output);
        Ok(CallerState::Welcome(Peer { node, incarnation, mesh, ..peer_of(&self.greeting, version) }, nonce, index))
    }
}

/// The handshake state of the node that accepted the connection.
#[derive(Debug)]
pub struct Called {
    nonce: Nonce,
    state: CalledState,
}

#[derive(Debug)]
enum CalledState {
    Magic,
    Greeting,
    Proof(Greeting, u16),
}

impl Called {
    /// Starts the accepting side of a handshake, which waits for the dialling node's greeting.
    pub fn new(nonce: Nonce) -> Self {
        Self { nonce, state: CalledState::Magic }
    }

    /// Consumes received bytes from `input`, and appends the bytes to send to `output`. Returns the peer once it is authenticated.
    ///
    /// # Errors
    /// When either side refuses. `output` then holds the refusal as a frame. If the magic bytes were wrong, it holds an error
    /// line that a person or a Redis client can read.
    pub fn receive(
        &mut self,
        known: &LocalState,
        input: &mut BytesMut,
        output: &mut BytesMut,
    ) -> Result<Option<Peer>, Refused> {
        let result = self.advance(known, input, output);
        if let Err(Refused { by: Side::Ours, why }) = &result {
            match why {
                PeerRefusal::BadMagic => output.extend_from_slice(format!("-ERR {why}\r\n").as_bytes()),
                _ => send(&HandshakeReply::Refused(why.clone()), output),
            }
        }
        result
    }

    /// This end of the connection, once the greeting has been accepted.
    pub fn binding(&self, known: &LocalState) -> Option<Binding> {
        let CalledState::Proof(greeting, version) = &self.state else { return None };
        Some(Binding::new(&self.transcript(known, greeting, *version), false))
    }

    fn advance(
        &mut self,
        known: &LocalState,
        input: &mut BytesMut,
        output: &mut BytesMut,
    ) -> Result<Option<Peer>, Refused> {
        loop {
            match &self.state {
                CalledState::Magic => {
                    if !take_magic(input)? {
                        return Ok(None);
                    }
                    output.extend_from_slice(&MAGIC);
                    self.state = CalledState::Greeting;
                }
                CalledState::Greeting => match take::<Greeting>(input)? {
                    None => return Ok(None),
                    Some(greeting) => self.on_greeting(known, greeting, output)?,
                },
                CalledState::Proof(greeting, version) => {
                    let Some(credentials) = take(input)? else { return Ok(None) };
                    let transcript = self.transcript(known, greeting, *version);
                    let key = known.authenticate(&transcript, credentials)?;
                    // Check the greeting again, because the caller may have been removed from the roster since it arrived.
                    known.check_greeting(greeting)?;
                    let keyed_welcome = |key: PeerKey| HandshakeReply::KeyedWelcome {
                        proof: transcript.proof(&key.0, Direction::FromCalled),
                        is_required: known.keyless_refusal.is_some(),
                    };
                    send(&key.map_or(HandshakeReply::Welcome, keyed_welcome), output);
                    return Ok(Some(Peer { shares_key: key.is_some(), ..peer_of(greeting, *version) }));
                }
            }
        }
    }

    fn on_greeting(&mut self, known: &LocalState, greeting: Greeting, output: &mut BytesMut) -> Result<(), Refused> {
        let mine = known.versions;
        let version = common_version(greeting.versions, mine).ok_or(PeerRefusal::BadVersion { mine })?;
        known.check_greeting(&greeting)?;
        let proof = self.transcript(known, &greeting, version).proof(&known.secret, Direction::FromCalled);
        let challenge = HandshakeReply::Challenge {
            version,
            mesh: known.mesh,
            node: known.node,
            incarnation: known.incarnation,
            nonce: self.nonce,
            proof,
        };
        send(&challenge, output);
        self.state = CalledState::Proof(greeting, version);
        Ok(())
    }

    fn transcript<'a>(&self, known: &LocalState, greeting: &'a Greeting, version: u16) -> Transcript<'a> {
        let (mesh, node, incarnation) = (known.mesh, known.node, known.incarnation);
        Transcript { greeting, version, mesh, node, incarnation, nonce: self.nonce }
    }
}

impl LocalState {
    /// Verifies the dialling node's proofs of the mesh secret and of its peer keys. Returns a key that both sides know, if any.
    fn authenticate(
        &self,
        transcript: &Transcript<'_>,
        credentials: Credentials,
    ) -> Result<Option<PeerKey>, PeerRefusal> {
        let (Proof(secret), proofs) = match credentials {
            Credentials::Secret(secret) => (secret, Vec::new()),
            Credentials::Keyed { secret, keys } => (secret, keys),
        };
        let key = transcript.proven_key(&self.keys, Direction::FromCaller, &proofs);
        if !transcript.proves(&self.secret, Direction::FromCaller, &secret) {
            return Err(PeerRefusal::BadSecret);
        }
        if key.is_some() {
            return Ok(key);
        }
        // A member learns the roster together with the mesh's key, so it never dials without one.
        if transcript.greeting.mesh.is_some() && !self.keys.is_empty() {
            return Err(PeerRefusal::BadSecret);
        }
        match self.keyless_refusal.clone() {
            None => Ok(None),
            // An older caller cannot decode these reasons, but logs a text.
            Some(why @ (PeerRefusal::Protected | PeerRefusal::SecretRequired))
                if transcript.version < FeatureLevel::PROTECTED_PEERS.protocol_version() =>
            {
                Err(PeerRefusal::Malformed(why.to_string()))
            }
            Some(why) => Err(why),
        }
    }

    fn check_greeting(&self, greeting: &Greeting) -> Result<(), PeerRefusal> {
        // A node that dials a host name with many addresses may reach itself.
        let is_self = (greeting.node, greeting.incarnation) == (self.node, self.incarnation);
        // Tell a removed node of its removal even if it meant to reach another node, because all nodes that it knows may be gone too.
        let is_same_mesh = greeting.mesh.is_some() && greeting.mesh == self.mesh;
        if !is_self && is_same_mesh && self.gone.contains(&greeting.node) {
            return Err(self.removed(greeting));
        }
        if is_self || greeting.to.is_some_and(|to| to != self.node) {
            return Err(PeerRefusal::WrongNode { mine: self.node });
        }
        match greeting.mesh {
            None if greeting.lane != Lane::Control => return Err(PeerRefusal::Unexpected),
            None => {}
            Some(_) if greeting.mesh != self.mesh => return Err(PeerRefusal::WrongMesh { mine: self.mesh }),
            Some(_) => self.check_listed(greeting)?,
        }
        if self.gone.contains(&greeting.node) {
            return Err(self.removed(greeting));
        }
        self.check_incarnation(greeting.node, greeting.incarnation)
    }

    fn removed(&self, caller: &Greeting) -> PeerRefusal {
        if self.expired.contains(&caller.node) {
            PeerRefusal::Expired { version: self.version }
        } else {
            PeerRefusal::NotOnRoster { version: self.version, removed: true }
        }
    }

    fn check_listed(&self, greeting: &Greeting) -> Result<(), PeerRefusal> {
        let Some(roster) = &self.roster else { return Ok(()) };
        // Accept a caller with a newer dictionary: it may have joined in a version that this node lacks, and may be the only node that
        // can bring this one up to date.
        if roster.contains_key(&greeting.node) || greeting.version > self.version {
            return Ok(());
        }
        Err(PeerRefusal::NotOnRoster { version: self.version, removed: false })
    }

    /// Refuses a second process with the same node id: one with an older incarnation than the roster lists, one whose incarnation
    /// differs from that of a connected process, or one with this node's own id.
    fn check_incarnation(&self, node: NodeId, incarnation: Incarnation) -> Result<(), PeerRefusal> {
        let listed = self.roster.as_ref().and_then(|roster| roster.get(&node));
        let stale = listed.is_some_and(|listed| *listed > incarnation);
        let duplicate = self.living.get(&node).is_some_and(|living| *living != incarnation);
        if node == self.node || stale || duplicate { Err(PeerRefusal::NodeIdInUse) } else { Ok(()) }
    }
}

impl fmt::Debug for LocalState {
    // Omits the mesh secret and the peer keys, so that they never appear in logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Known")
            .field("mesh", &self.mesh)
            .field("node", &self.node)
            .field("incarnation", &self.incarnation)
            .field("version", &self.version)
            .field("roster", &self.roster)
            .field("gone", &self.gone)
            .field("expired", &self.expired)
            .field("living", &self.living)
            .finish_non_exhaustive()
    }
}

fn peer_of(greeting: &Greeting, version: u16) -> Peer {
    let Greeting { mesh, node, incarnation, lane, .. } = *greeting;
    Peer { node, incarnation, mesh, lane, version, joining: mesh.is_none(), shares_key: false }
}

/// The newest protocol version that both sides support.
fn common_version(theirs: (u16, u16), mine: (u16, u16)) -> Option<u16> {
    let newest = theirs.1.min(mine.1);
    (newest >= theirs.0.max(mine.0)).then_some(newest)
}

fn send<T: serde::Serialize>(value: &T, output: &mut BytesMut) {
    frame::push(value, HANDSHAKE_LIMIT, output).expect("handshake messages fit the limit");
}

/// Consumes the magic bytes, or returns false if they are incomplete. Fails at the first wrong byte, since a client of another protocol
/// may send fewer than four bytes and then wait for a reply.
fn take_magic(input: &mut BytesMut) -> Result<bool, PeerRefusal> {
    let received = input.len().min(MAGIC.len());
    if input[..received] != MAGIC[..received] {
        return Err(PeerRefusal::BadMagic);
    }
    if received < MAGIC.len() {
        return Ok(false);
    }
    input.advance(MAGIC.len());
    Ok(true)
}

fn take<T: serde::de::DeserializeOwned>(input: &mut BytesMut) -> Result<Option<T>, PeerRefusal> {
    let Some(frame) = Frames::new(HANDSHAKE_LIMIT).next(input)? else { return Ok(None) };
    match codec::decode(&frame) {
        Ok(value) => Ok(Some(value)),
        // Valid CBOR of another type is an unexpected message, not a malformed one.
        Err(_) if codec::check(&frame, codec::MAX_DEPTH).is_ok() => Err(PeerRefusal::Unexpected),
        Err(error) => Err(PeerRefusal::Malformed(error.to_string())),
    }
}

#[cfg(test)]
mod tests;
