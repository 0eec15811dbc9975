//! Finds the arguments that the command logs and `MONITOR` must not show.

/// What stands in the place of a secret.
pub(super) const REDACTED: &[u8] = b"(redacted)";

/// The endings of the names of parameters with secret values, whether or not keyval knows them.
const SECRET_PARAMETERS: [&str; 7] = ["pass", "password", "secret", "auth", "masteruser", "primaryuser", ".url"];

/// The commands whose arguments include parameter names, each followed by its value.
const SETS_PARAMETERS: [[&str; 2]; 4] =
    [["config", "set"], ["mesh", "configure"], ["sentinel", "set"], ["sentinel", "config"]];

/// Whether the argument at an index is a secret.
pub(super) fn is_secret<A: AsRef<[u8]>>(arguments: &[A], index: usize) -> bool {
    let is = |index: usize, name: &str| arguments[index].as_ref().eq_ignore_ascii_case(name.as_bytes());
    match index {
        0 => false,
        _ if is(0, "auth") => true,
        1 => false,
        _ if is(0, "hello") => is(index - 1, "auth") || is(index - 2, "auth"),
        _ if is(0, "acl") => ["setuser", "getuser", "deluser", "dryrun"].iter().any(|name| is(1, name)),
        _ if SETS_PARAMETERS.iter().any(|[command, subcommand]| is(0, command) && is(1, subcommand)) => {
            let name = arguments[index - 1].as_ref().to_ascii_lowercase();
            SECRET_PARAMETERS.iter().any(|ending| name.ends_with(ending.as_bytes()))
        }
        _ => false,
    }
}
