//! The command families that Redis has in modules. keyval has them built in, but clients look for the modules before they use them.

use keyval_messages::client::Reply;

/// The name of each module, and how the names of its commands begin.
const MODULES: [(&str, &str); 3] = [("ReJSON", "json."), ("bf", "bf."), ("search", "ft.")];

/// The version of these modules in Redis 8.8.0.
const VERSION: i64 = 80_800;

/// The reply to `MODULE LIST`.
pub(super) fn list() -> Reply {
    let describe = |(name, _): (&str, &str)| {
        let fields = [
            ("name", Reply::text(name)),
            ("ver", Reply::Integer(VERSION)),
            ("path", Reply::text("")),
            ("args", Reply::Array(Vec::new())),
        ];
        Reply::Map(fields.map(|(field, value)| (Reply::text(field), value)).into())
    };
    Reply::Array(MODULES.map(describe).into())
}

/// The lines of the `INFO` section.
pub(super) fn info() -> String {
    let line = |(name, _): (&str, &str)| {
        format!("module:name={name},ver={VERSION},api=1,filters=0,usedby=[],using=[],options=[]\r\n")
    };
    MODULES.map(line).concat()
}

/// Whether a command belongs to the module with this name.
pub(super) fn has_command(module: &[u8], command: &str) -> bool {
    MODULES.iter().any(|(name, prefix)| name.as_bytes() == module && command.starts_with(*prefix))
}
