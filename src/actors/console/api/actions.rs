//! Operators' actions. Each can be previewed without effect, then applied.

use actix_web::HttpResponse;
use actix_web::web::Json;
use keyval_control::preview;
use keyval_dispatch::mesh;
use keyval_messages::client::Reply;
use keyval_messages::ownership::Order;
use keyval_types::Database;
use serde::Deserialize;

use super::caller::Caller;
use super::error::{ApiError, ApiResult};
use super::mesh::json_response;
use super::removal;
use super::session::{Command, command};
use crate::actors::client::admin;

/// A change to the mesh that an operator requests in the console. Nodes are given by name or id.
#[derive(Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case", deny_unknown_fields)]
pub enum Action {
    Drain {
        node: String,
        /// Accepts the warning of the preview, like `keyval ctl drain --yes`.
        #[serde(default)]
        yes: bool,
    },
    CancelDrain {
        node: String,
    },
    Drop {
        node: String,
        /// Accepts the warning of the preview, like `keyval ctl drop --yes`.
        #[serde(default)]
        yes: bool,
    },
    StepDown {
        to: Option<String>,
    },
    Weight {
        node: String,
        /// The node's new placement weight. JSON null restores the node's own setting. The field is required, so that leaving it out
        /// cannot do that by mistake.
        #[serde(deserialize_with = "Option::deserialize")]
        weight: Option<u32>,
    },
}

impl Action {
    fn command(&self) -> Command {
        match self {
            Self::Drain { node, .. } => command!["MESH", "DRAIN", node],
            Self::CancelDrain { node } => command!["MESH", "ABORT", node],
            Self::Drop { node, .. } => command!["MESH", "DROP", node],
            Self::StepDown { to: Some(node) } => command!["MESH", "STEPDOWN", node],
            Self::StepDown { to: None } => command!["MESH", "STEPDOWN"],
            Self::Weight { node, weight } => {
                command!["MESH", "WEIGHT", node, weight.map_or("own".into(), |weight| weight.to_string())]
            }
        }
    }
}

pub async fn preview(caller: Caller, action: Json<Action>) -> ApiResult<HttpResponse> {
    caller.require_admin()?;
    match &*action {
        Action::Drain { .. } | Action::Drop { .. } => {
            Ok(HttpResponse::Ok().json(removal::preview(&caller, &action.command()).await?))
        }
        _ => json_response(preview_locally(&caller, &action.command())?),
    }
}

pub async fn apply(caller: Caller, action: Json<Action>) -> ApiResult<HttpResponse> {
    caller.require_admin()?;
    match &*action {
        Action::Drain { yes: false, .. } | Action::Drop { yes: false, .. } => {
            run(&caller, removal::if_harmless(&caller, &action.command()).await?).await
        }
        _ => run(&caller, action.command()).await,
    }
}

async fn run(caller: &Caller, command: Command) -> ApiResult<HttpResponse> {
    json_response(caller.session(Database::ZERO).await?.call(command).await?)
}

/// Previews an action from this node's dictionary, for the `MESH` commands that have no `DRYRUN` option.
fn preview_locally(caller: &Caller, command: &Command) -> ApiResult<Reply> {
    let published = caller.node().observed();
    let published = published.ok_or_else(|| ApiError::from_text("NOMESH this node belongs to no mesh yet"))?;
    let dictionary = &published.dictionary;
    let lines = match admin::with_view(caller.node(), |view| mesh::answer(view, command)) {
        mesh::Answer::Order(Order::Weigh { node, weight }) => preview::weight(dictionary, node, weight),
        mesh::Answer::Order(Order::Abort { node }) => preview::cancel_drain(dictionary, node),
        mesh::Answer::Order(Order::StepDown { to }) => preview::step_down(&published, to),
        mesh::Answer::Reply(refusal) => return Err(refusal.into()),
        _ => unreachable!("an action is one of these orders"),
    };
    Ok(mesh::order_reply(lines))
}
