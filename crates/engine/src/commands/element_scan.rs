//! What `HSCAN`, `SSCAN` and `ZSCAN` share: their options, and one step through a collection.

use super::args::integer;
use super::scan::{DEFAULT_COUNT, MAX_COUNT, MAX_MATCH_STEPS, matches, parse_cursor};
use super::{Args, CommandError, ReplyWriter, Txn, glob};
use crate::keyspace::{Collection, Element, Kind};

/// Redis returns a collection within these limits whole, and programs have come to rely on that.
const MAX_WHOLE_ELEMENTS: usize = 512;
const MAX_WHOLE_ELEMENT_BYTES: usize = 64;

/// The result of one call of `HSCAN`, `SSCAN` or `ZSCAN`.
#[derive(Debug, Default)]
pub(super) struct ElementScan<'a> {
    /// Where the next call continues, or 0 at the end.
    next_cursor: u64,
    /// The elements that match.
    pub(super) elements: Vec<Element<'a>>,
    with_values: bool,
}

impl<'a> ElementScan<'a> {
    /// Executes `key cursor [MATCH pattern] [COUNT count] [NOVALUES | NOSCORES]` on a collection of this kind.
    ///
    /// As in Valkey, the options are not checked if the key is missing.
    pub(super) fn run(txn: &'a mut Txn<'_>, args: Args<'_>, kind: Kind) -> Result<Self, CommandError> {
        let cursor = parse_cursor(args[2])?;
        let Some(collection) = txn.read(args[1], kind)? else { return Ok(Self::default()) };
        let mut options = Options::parse(&args[3..], kind)?;
        if cursor == 0 && options.count < collection.len() && is_small(collection) {
            options.count = MAX_WHOLE_ELEMENTS + 1;
        }
        let (next_cursor, elements) = match options.pattern {
            Some(pattern) => scan_matching(collection, cursor, options.count, pattern)?,
            None => collection.scan(cursor, options.count),
        };
        Ok(Self { next_cursor, elements, with_values: options.with_values })
    }

    /// Writes the reply. `write_value` writes the one reply that follows each subkey, unless the reply is without values.
    pub(super) fn write(self, reply: &mut ReplyWriter<'_>, write_value: impl Fn(&mut ReplyWriter<'_>, Element<'a>)) {
        reply.array(2);
        reply.bulk(self.next_cursor.to_string().as_bytes());
        reply.array(self.elements.len() * if self.with_values { 2 } else { 1 });
        for element in self.elements {
            reply.bulk(element.subkey);
            if self.with_values {
                write_value(reply, element);
            }
        }
    }
}

fn is_small(collection: Collection<'_>) -> bool {
    let is_short =
        |element: Element<'_>| element.subkey.len().max(element.value.slice().len()) <= MAX_WHOLE_ELEMENT_BYTES;
    collection.len() <= MAX_WHOLE_ELEMENTS && collection.iter().all(is_short)
}

struct Options<'a> {
    count: usize,
    pattern: Option<&'a [u8]>,
    with_values: bool,
}

impl<'a> Options<'a> {
    fn parse(arguments: &[&'a [u8]], kind: Kind) -> Result<Self, CommandError> {
        let mut options = Self { count: DEFAULT_COUNT, pattern: None, with_values: kind != Kind::Set };
        let mut arguments = arguments.iter().copied();
        while let Some(option) = arguments.next() {
            let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
            let mut value = || arguments.next().ok_or(CommandError::Syntax);
            match kind {
                _ if is("COUNT") => match integer(value()?)? {
                    ..=0 => return Err(CommandError::Syntax),
                    count => options.count = count.min(MAX_COUNT as i64) as usize,
                },
                _ if is("MATCH") => match value()? {
                    pattern if pattern.len() > glob::LONGEST => return Err(glob::too_long()),
                    pattern => options.pattern = Some(pattern).filter(|pattern| *pattern != b"*"),
                },
                Kind::Hash if is("NOVALUES") => options.with_values = false,
                Kind::SortedSet if is("NOSCORES") => options.with_values = false,
                _ if is("NOVALUES") => {
                    return Err(CommandError::other("ERR NOVALUES option can only be used in HSCAN"));
                }
                _ if is("NOSCORES") => {
                    return Err(CommandError::other("ERR NOSCORES option can only be used in ZSCAN"));
                }
                _ => return Err(CommandError::Syntax),
            }
        }
        Ok(options)
    }
}

/// Like [`Collection::scan`], keeping the elements that match. Ends early when matching has taken too long.
fn scan_matching<'a>(
    collection: Collection<'a>,
    cursor: u64,
    count: usize,
    pattern: &[u8],
) -> Result<(u64, Vec<Element<'a>>), CommandError> {
    let (mut next_cursor, mut page) = collection.scan(cursor, count);
    let (mut found, mut examined, mut total_steps) = (Vec::new(), 0, 0);
    while let Some(element) = page.get(examined).copied() {
        examined += 1;
        let (is_match, steps) = matches(pattern, element.subkey)?;
        if is_match {
            found.push(element);
        }
        if (total_steps..total_steps + steps).contains(&MAX_MATCH_STEPS) {
            // End here, or after the elements that share this element's position.
            (next_cursor, page) = collection.scan(cursor, examined);
        }
        total_steps += steps;
    }
    Ok((next_cursor, found))
}
