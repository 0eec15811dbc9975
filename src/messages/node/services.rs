//! What one node asks of another on behalf of a client or an operator. Any of these messages may be lost.

use serde::{Deserialize, Serialize};

use crate::monitoring::MonitoringMessage;

/// A message for one of a node's services.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ServiceMessage {
    /// Reports for operators.
    Monitoring(MonitoringMessage),
}
