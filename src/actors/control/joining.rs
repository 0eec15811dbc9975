//! The actor around the joining state machine. It contacts the `mesh.join` addresses until this node belongs to a mesh.
//!
//! A name may resolve to several addresses, and each is tried. If the node reaches itself, that counts as a node
//! without a mesh.

use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, ActorContext, Addr, AsyncContext, Context, Message, Recipient, WrapFuture};
use actix_rt::time::timeout;
use bytes::BytesMut;
use keyval_control::joining::{self, Effect, Input};
use keyval_messages::joining::{JoinAnswer, JoinMessage};
use keyval_messages::peer::{Lane, PeerRefusal};
use keyval_types::MeshId;
use keyval_wire::frame::{self, Frames};
use keyval_wire::handshake::{Refused, Side};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::actors::peer::handshake::{ConnectError, Established, Target, connect_to_address, resolve};
use crate::actors::runtime::machine_actor::{Driver, MachineActor};
use crate::actors::runtime::macros::{machine_accessors, step_on_input};
use crate::actors::runtime::mailbox::deliver;
use crate::actors::state::markers::Marker;
use crate::actors::state::node::Node;

/// The timeout of one join request. Long enough for the commander to commit the admission before it replies.
const JOIN_TIMEOUT: Duration = Duration::from_secs(6);

/// Reports the result of joining to the supervisor.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub enum Joined {
    /// This node must create a new mesh.
    Founder,
    /// This node was admitted to an existing mesh.
    Member(MeshId),
}

/// The actor that joins or founds a mesh. It stops once this node belongs to one.
pub struct Joining {
    node: Arc<Node>,
    driver: Driver<joining::Joining>,
    supervisor: Recipient<Joined>,
}

impl Joining {
    pub fn new(node: Arc<Node>, supervisor: Recipient<Joined>) -> Self {
        let mesh = &node.settings.mesh;
        let machine = joining::Joining::new(mesh.join.clone(), mesh.found, node.me.clone(), node.now())
            .with_found_needs_all(mesh.found_needs_all);
        Self { node, driver: Driver::new(machine), supervisor }
    }
}

impl Actor for Joining {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Context<Self>) {
        self.arm_timer(context);
    }
}

step_on_input!(Joining, Input);

impl MachineActor for Joining {
    machine_accessors!(joining::Joining, timer: Input::Timer);

    fn perform(&mut self, effect: Effect, context: &mut Context<Self>) {
        match effect {
            Effect::Ask(address) => {
                let asking = ask_all(self.node.clone(), address, context.address());
                context.spawn(asking.into_actor(self));
            }
            Effect::Found => {
                deliver(&self.supervisor, Joined::Founder);
                context.stop();
            }
            Effect::Joined { mesh, .. } => {
                deliver(&self.supervisor, Joined::Member(mesh));
                context.stop();
            }
            Effect::Note(text) => tracing::info!("{text}"),
            Effect::End(reason) => self.node.fail(reason),
        }
    }
}

async fn ask_all(node: Arc<Node>, address: String, joining: Addr<Joining>) {
    let targets = match resolve(&address).await {
        Ok(targets) => targets,
        Err(error) => {
            return deliver(&joining, Input::Answered { address, answer: Err(error.to_string()) });
        }
    };
    let is_configured = node.settings.mesh.join.contains(&address);
    for target in targets {
        let target = if is_configured { Target::Configured(target) } else { Target::Announced(target) };
        let (node, address, joining) = (node.clone(), address.clone(), joining.clone());
        actix_rt::spawn(async move {
            let answer = match timeout(JOIN_TIMEOUT, ask(&node, target)).await {
                Ok(Ok(answer)) => Ok(answer),
                Ok(Err(ConnectError::Refused(refused)))
                    if refused.why == (PeerRefusal::WrongNode { mine: node.me.id }) =>
                {
                    Ok(JoinAnswer::NoMesh)
                }
                // A wrong or missing secret, an incompatible version or a removal would be the same at any other address, so give up.
                Ok(Err(error)) if is_final(&error) => {
                    // Handle "removed" here too: a node can be admitted and later removed without ever having recorded its mesh.
                    if let Some(refusal) = error.refusal_by_peer() {
                        node.on_refusal(refusal);
                    }
                    Ok(JoinAnswer::Refused(error.to_string()))
                }
                Ok(Err(error)) => Err(error.to_string()),
                Err(_) => Err(format!("no reply within {JOIN_TIMEOUT:?}")),
            };
            deliver(&joining, Input::Answered { address, answer });
        });
    }
}

fn is_final(error: &ConnectError) -> bool {
    let ConnectError::Refused(Refused { by, why }) = error else { return false };
    match why {
        PeerRefusal::Protected | PeerRefusal::SecretRequired => true,
        PeerRefusal::BadSecret | PeerRefusal::BadVersion { .. } => *by == Side::Theirs,
        _ => *by == Side::Theirs && why.removed_as_of().is_some(),
    }
}

async fn ask(node: &Arc<Node>, target: Target) -> Result<JoinAnswer, ConnectError> {
    let Established { peer, mut stream, mut input, .. } = connect_to_address(node, target, None, Lane::Control).await?;
    if peer.mesh.is_some() && peer.mesh == Marker::Abandoned.read(node) {
        let file = Marker::Abandoned.file_name();
        let reason = format!("that node is in the mesh that this node gave up (see {file} in the data directory)");
        return Err(std::io::Error::other(reason).into());
    }
    let mut output = BytesMut::new();
    frame::push(&JoinMessage::Ask(node.me.clone()), frame::HANDSHAKE_LIMIT, &mut output)
        .map_err(|error| std::io::Error::other(error.to_string()))?;
    stream.write_all_buf(&mut output).await?;
    loop {
        let malformed = |error: frame::FrameError| std::io::Error::other(error.to_string());
        if let Some(frame) = Frames::of(Lane::Control).next(&mut input).map_err(malformed)? {
            return match frame::join_message(&frame).map_err(malformed)? {
                JoinMessage::Answer(answer) => Ok(answer),
                JoinMessage::Ask(_) => Err(ConnectError::Closed),
            };
        }
        if stream.read_buf(&mut input).await? == 0 {
            return Err(ConnectError::Closed);
        }
    }
}
