//! Admits the options that Redis 8 has added to older commands. A table entry has one feature level for all forms of its command.

use keyval_types::FeatureLevel;

use super::CommandError;

/// Refuses an option while the mesh may have nodes that lack it.
pub(super) fn admit(option: &str, committed: FeatureLevel) -> Result<(), CommandError> {
    let required = FeatureLevel::REDIS_8;
    if committed < required {
        return Err(CommandError::other(format!("ERR {option} needs feature level {required}; upgrade every node")));
    }
    Ok(())
}
