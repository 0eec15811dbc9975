//! The subcommands of `ACL`.

use std::collections::BTreeSet;

use bytes::Bytes;
use keyval_acl::log::{Entry, Log};
use keyval_acl::{ChannelDefault, DEFAULT_USER, Selector, User, UserEdit, check_name, file};
use keyval_engine::commands::{Args, arg_list, category_names};
use keyval_messages::client::Reply;
use keyval_resp as resp;

use super::find_name;
use crate::action::{AclAction, Action, CommandOutcome};
use crate::errors;
use crate::permissions::check;
use crate::table::{TABLE, lookup};
use crate::view::{ConnectionState, View};

const DEFAULT_LOG_ENTRIES: usize = 10;
const DEFAULT_PASSWORD_BITS: i64 = 256;
const MAX_PASSWORD_BITS: i64 = 4_096;

/// The outcome of a command that has this reply if the action succeeds.
pub(super) fn act(action: AclAction, reply: Reply) -> CommandOutcome {
    CommandOutcome { action: Some(Action::Acl(action)), ..reply.into() }
}

/// `ACL SETUSER name [rule ...]`
pub(super) fn set_user(view: &View, args: &[Bytes]) -> Result<CommandOutcome, Reply> {
    check_name(&args[2]).map_err(error)?;
    let channels = view.config().map(|config| ChannelDefault::of(&config.remembered)).unwrap_or_default();
    let user = view.user(&args[2]).unwrap_or_else(|| User::new(channels).into());
    let user = user.with_rules_under(&arg_list(&args[3..]), &find_name, channels).map_err(error)?;
    Ok(act(AclAction::Edit(UserEdit::Put(Bytes::copy_from_slice(&args[2]), user)), Reply::ok()))
}

/// `ACL DELUSER name [name ...]`
pub(super) fn delete_users(view: &View, names: &[Bytes]) -> CommandOutcome {
    if names.iter().any(|name| name == DEFAULT_USER) {
        return error("The 'default' user cannot be removed").into();
    }
    let known: BTreeSet<&Bytes> = names.iter().filter(|name| view.user(name).is_some()).collect();
    let (reply, names) = (Reply::Integer(known.len() as i64), known.iter().map(|name| Bytes::copy_from_slice(name)));
    if known.is_empty() { reply.into() } else { act(AclAction::Edit(UserEdit::Delete(names.collect())), reply) }
}

/// `ACL GETUSER name`
pub(super) fn get_user(view: &View, name: &[u8]) -> Reply {
    let Some(user) = view.user(name) else { return Reply::Null };
    let mut fields = vec![
        ("flags", Reply::Set(user.flags().map(Reply::text).collect())),
        ("passwords", Reply::Array(user.passwords().iter().map(|hash| Reply::text(hash.to_string())).collect())),
    ];
    fields.extend(user.selectors().take(1).flat_map(selector_fields));
    fields.push(("selectors", Reply::Array(user.selectors().skip(1).map(selector_fields).map(map).collect())));
    map(fields)
}

fn selector_fields(selector: &Selector) -> [(&'static str, Reply); 4] {
    [
        ("commands", Reply::bulk(selector.command_rules())),
        ("keys", Reply::bulk(selector.key_rules())),
        ("channels", Reply::bulk(selector.channel_rules())),
        ("databases", Reply::bulk(selector.database_rule())),
    ]
}

/// The lines of `ACL LIST`.
pub(super) fn lines(view: &View) -> impl Iterator<Item = Vec<u8>> {
    view.users().all(view.me.password.as_deref()).into_iter().map(|(name, user)| file::line(&name, &user))
}

/// `ACL SAVE`
pub(super) fn save(view: &View) -> CommandOutcome {
    act(AclAction::Save(lines(view).flat_map(|line| line.into_iter().chain([b'\n'])).collect()), Reply::ok())
}

/// `ACL CAT [category]`
pub(super) fn categories(args: &[Bytes]) -> Result<Reply, Reply> {
    let Some(wanted) = optional_argument(args)? else {
        return Ok(Reply::Array(category_names().map(Reply::text).collect()));
    };
    let category = category_names().find(|name| wanted.eq_ignore_ascii_case(name.as_bytes()));
    let category = category.ok_or_else(|| error(format!("Unknown category '{}'", quote(wanted))))?;
    let all = TABLE.iter().flat_map(|spec| std::iter::once(*spec).chain(spec.subcommands));
    let members = all.filter(|spec| spec.all_categories().any(|name| name == category));
    Ok(Reply::Array(members.map(|spec| Reply::text(spec.name)).collect()))
}

/// `ACL DRYRUN name command [argument ...]`
pub(super) fn dry_run(state: &ConnectionState, view: &View, args: &[Bytes]) -> Result<Reply, Reply> {
    let (name, command) = (&args[2], &args[3..]);
    let user = view.user(name).ok_or_else(|| error(format!("User '{}' not found", quote(name))))?;
    let spec = lookup(&command[0]).and_then(|spec| match command.get(1) {
        Some(own) if !spec.subcommands.is_empty() => spec.subcommand(own),
        _ => Some(spec),
    });
    let spec = spec.ok_or_else(|| error(format!("Command '{}' not found", quote(&command[0]))))?;
    if !spec.takes(command.len()) {
        return Err(errors::wrong_number(spec.name));
    }
    let command = arg_list(command);
    let denial = check(&user, spec, Args(&command), state.database).err();
    Ok(denial.map_or_else(Reply::ok, |denial| Reply::text(denial.detailed_message(name))))
}

/// `ACL GENPASS [bits]`
pub(super) fn generate_password(args: &[Bytes]) -> Result<CommandOutcome, Reply> {
    match optional_argument(args)?.map_or(Ok(DEFAULT_PASSWORD_BITS), |bits| integer(bits))? {
        bits @ 1..=MAX_PASSWORD_BITS => Ok(act(AclAction::GeneratePassword((bits as usize).div_ceil(4)), Reply::Null)),
        _ => Err(error(format!(
            "ACL GENPASS argument must be the number of bits for the output password, a positive number up to {MAX_PASSWORD_BITS}"
        ))),
    }
}

/// `ACL LOG [count | RESET]`
pub(super) fn log(args: &[Bytes]) -> Result<CommandOutcome, Reply> {
    Ok(match optional_argument(args)? {
        None => act(AclAction::ReadLog(DEFAULT_LOG_ENTRIES), Reply::Null),
        Some(option) if option.eq_ignore_ascii_case(b"RESET") => act(AclAction::ResetLog, Reply::ok()),
        Some(count) => act(AclAction::ReadLog(integer(count)?.try_into().unwrap_or(0)), Reply::Null),
    })
}

/// The reply to `ACL LOG count`.
pub fn describe_log(log: &Log, count: usize, wall_ms: u64) -> Reply {
    let describe = |entry: &Entry| {
        map([
            ("count", Reply::Integer(entry.count as i64)),
            ("reason", Reply::text(entry.refusal.reason)),
            ("context", Reply::text(entry.refusal.context)),
            ("object", Reply::Bulk(entry.refusal.object.clone())),
            ("username", Reply::Bulk(entry.refusal.user.clone())),
            ("age-seconds", Reply::Double(wall_ms.saturating_sub(entry.updated_ms) as f64 / 1000.0)),
            ("client-info", Reply::text(entry.client.as_str())),
            ("entry-id", Reply::Integer(entry.id as i64)),
            ("timestamp-created", Reply::Integer(entry.created_ms as i64)),
            ("timestamp-last-updated", Reply::Integer(entry.updated_ms as i64)),
        ])
    };
    Reply::Array(log.entries().take(count).map(describe).collect())
}

fn optional_argument(args: &[Bytes]) -> Result<Option<&Bytes>, Reply> {
    let too_many =
        || format!("unknown subcommand or wrong number of arguments for '{}'. Try ACL HELP.", quote(&args[1]));
    if args.len() > 3 { Err(error(too_many())) } else { Ok(args.get(2)) }
}

fn integer(text: &[u8]) -> Result<i64, Reply> {
    resp::integer(text).ok_or_else(errors::not_an_integer)
}

fn map(fields: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    Reply::Map(fields.into_iter().map(|(name, value)| (Reply::text(name), value)).collect())
}

fn quote(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(128)]).into_owned()
}

fn error(text: impl std::fmt::Display) -> Reply {
    Reply::error(format!("ERR {text}"))
}
