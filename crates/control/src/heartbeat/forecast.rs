//! Passes the commander's forecast on to every node.

use std::sync::Arc;

use keyval_messages::node::Forecast;
use keyval_types::NodeId;

use super::{Effect, Heartbeat};

impl Heartbeat {
    /// Takes the forecast of a node, which may be this one. Only the commander's counts.
    pub(super) fn on_forecast(&mut self, from: NodeId, forecast: Option<Arc<Forecast>>, effects: &mut Vec<Effect>) {
        if self.published.as_ref().is_some_and(|published| published.commander == Some(from)) {
            self.publish_forecast(forecast, effects);
        }
    }

    pub(super) fn publish_forecast(&mut self, forecast: Option<Arc<Forecast>>, effects: &mut Vec<Effect>) {
        if self.forecast != forecast {
            self.forecast.clone_from(&forecast);
            effects.push(Effect::Forecast(forecast));
        }
    }
}
