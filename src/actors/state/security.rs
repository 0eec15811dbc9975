//! What the log and `MESH STATUS` report about an open peer port, an unused password, a rotation of the mesh secret and the
//! certificate.

use std::net::Ipv4Addr;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use keyval_acl::{DEFAULT_USER, PasswordHash};
use keyval_messages::status::{Problem, TlsStatus};
use keyval_settings::{ProtectedMode, TlsMode};
use keyval_types::NodeId;
use keyval_types::time_text::format_time;

use crate::actors::state::node::Node;
use crate::actors::state::secrets::RotationStage;
use crate::actors::state::tls::Tls;

/// Status warns this long before a certificate expires, or in the last fifth of its life if that is shorter.
const EXPIRY_WARNING: Duration = Duration::from_secs(14 * 24 * 3600);

pub fn problems(node: &Node) -> Vec<Problem> {
    let mut found: Vec<Problem> = open_peer_port(node).into_iter().chain(unused_password(node)).collect();
    found.extend(secret_rotation(node));
    found.extend(node.secrets.reload_error.get().map(|error| {
        note("secret-reload-failed", error, "this node keeps its secrets; fix the files before it restarts")
    }));
    let Some(tls) = &node.tls else { return found };
    found.extend(expiry(tls, SystemTime::UNIX_EPOCH + Duration::from_millis(node.now().wall_ms)));
    found.extend(tls.reload_error.get().map(|error| {
        note(
            "tls-reload-failed",
            error.to_string(),
            "this node keeps its old certificate; fix the file before it restarts",
        )
    }));
    if tls.mode == TlsMode::Optional {
        let what = "this node also accepts connections without TLS".into();
        found.push(note("tls-optional", what, "set tls.mode = \"required\" once all nodes and clients use TLS"));
    }
    found
}

pub fn log_problems(node: &Node) {
    for Problem { what, doing, .. } in problems(node) {
        tracing::warn!("{what}; {doing}");
    }
}

/// Warns once when `client.password` stops having an effect. This cannot be checked at startup alone: a node learns the users only
/// after it has joined, and they may change at any time.
pub fn log_unused_password(node: &Node) {
    let problem = unused_password(node);
    let was_logged = node.users.has_logged_unused_password.swap(problem.is_some(), Ordering::Relaxed);
    if let Some(Problem { what, doing, .. }) = problem.filter(|_| !was_logged) {
        tracing::warn!("{what}; {doing}");
    }
}

pub fn tls_status(tls: &Tls) -> TlsStatus {
    let mode = if tls.mode == TlsMode::Optional { "optional" } else { "required" };
    let expires_at = tls.config().valid_until.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
    TlsStatus { mode: mode.into(), expires_at }
}

/// Reports a peer port at which a stranger on another host could join.
fn open_peer_port(node: &Node) -> Option<Problem> {
    let listen = node.settings.peer.listen;
    let is_closed = node.settings.mesh.secret.is_set() || node.keyless_refusal(Ipv4Addr::LOCALHOST.into()).is_some();
    if is_closed || listen.ip().to_canonical().is_loopback() {
        return None;
    }
    let who = match node.settings.client.protected {
        ProtectedMode::Loopback => return None,
        ProtectedMode::Private => "any node at a private address",
        ProtectedMode::Off => "any node that can connect",
    };
    let what = format!("the peer port {listen} has no secret: {who} may join, and read or change all data");
    Some(note("peer-port-open", what, "set mesh.secret or client.password on every node"))
}

/// Reports the step that a rotation of the mesh secret has reached, and whether the next one is safe.
fn secret_rotation(node: &Node) -> Option<Problem> {
    const WAITING: &str = "secret-rotation-waiting";
    let names = |ids: &[NodeId]| ids.iter().map(|id| node.name_of(*id)).collect::<Vec<_>>().join(", ");
    let with_own = |ids: &[NodeId]| names(&[&[node.me.id][..], ids].concat());
    let progress = node.secret_rotation()?;
    Some(match progress {
        RotationStage::NextMissing(peers) => note(
            WAITING,
            format!("not known to accept this node's mesh.next_secret: {}", names(&peers)),
            "give every node the same mesh.next_secret; start or drop the nodes that are down",
        ),
        RotationStage::NextAccepted(peers) => note(
            "secret-next-accepted",
            format!("every node accepts mesh.next_secret; still using the old secret: {}", with_own(&peers)),
            if node.settings.mesh.secret.is_set() {
                "on each node, move mesh.secret to mesh.previous_secret, and mesh.next_secret to mesh.secret"
            } else {
                "on each node, move mesh.next_secret to mesh.secret, and set mesh.secret_optional = true"
            },
        ),
        RotationStage::PreviousInUse(peers) => note(
            WAITING,
            format!("not known to use this node's mesh.secret: {}", names(&peers)),
            "give every node the new mesh.secret before you remove the old one; start or drop the nodes that are down",
        ),
        RotationStage::PreviousUnused(peers) => note(
            "secret-previous-unused",
            format!("every node uses the new mesh.secret; still accepting the old one: {}", with_own(&peers)),
            if node.settings.mesh.secret_optional {
                "remove mesh.secret_optional on each node"
            } else {
                "remove mesh.previous_secret on each node"
            },
        ),
        RotationStage::Elsewhere(peers) => note(
            WAITING,
            format!("accepting more mesh secrets than this node: {}", names(&peers)),
            "take the current step of the rotation on every node; the status of those nodes names it",
        ),
    })
}

/// Reports a `client.password` that the mesh's default user overrides.
fn unused_password(node: &Node) -> Option<Problem> {
    let password = node.password()?;
    let user = node.known_users().get(DEFAULT_USER, Some(password))?;
    let (why, doing) = if !user.is_enabled() {
        if !node.settings.mesh.secret.is_set() {
            // The password is still needed, because nothing else protects the peer port.
            return None;
        }
        ("is disabled", "remove the setting, or enable the user with ACL SETUSER default on")
    } else if user.is_nopass() {
        ("accepts any password", "require it with ACL SETUSER default >PASSWORD")
    } else if user.accepts(&PasswordHash::of(password.as_bytes())) {
        return None;
    } else {
        (
            "has other passwords, from an ACL file or ACL SETUSER",
            "replace them with ACL SETUSER default resetpass >PASSWORD, or change the setting to one of them",
        )
    };
    let key = if node.settings.client.password_file.is_some() { "client.password_file" } else { "client.password" };
    let what = format!("this node's {key} has no effect on clients: the mesh's default user {why}");
    Some(note("password-unused", what, doing))
}

fn expiry(tls: &Tls, now: SystemTime) -> Option<Problem> {
    let config = tls.config();
    let lifetime = config.valid_until.duration_since(config.valid_from).unwrap_or_default();
    let date = format_time(config.valid_until);
    let doing = "replace tls.cert and tls.key; no restart is needed";
    match config.valid_until.duration_since(now) {
        Ok(left) if left > EXPIRY_WARNING.min(lifetime / 5) => None,
        Ok(_) => Some(note("tls-expiring", format!("this node's certificate expires at {date}"), doing)),
        Err(_) => {
            let what = format!("this node's certificate expired at {date}, so new connections fail");
            Some(Problem { grave: true, ..note("tls-expired", what, doing) })
        }
    }
}

fn note(code: &str, what: String, doing: &str) -> Problem {
    Problem { code: code.into(), grave: false, what, doing: doing.into() }
}
