//! The `cast` command: letters that name nodes by their position in a key's chain. They let a scenario hit the intended nodes
//! however the ranges are placed.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::error::Error;

use goldenscript::{Argument, Command};

use super::{Arguments, CommandResult, shows};
use crate::world::World;

/// The node name for each letter (A, B, C and so on) that a scenario uses as an alias.
#[derive(Debug, Default)]
pub(super) struct Cast(BTreeMap<char, String>);

impl Cast {
    /// Assigns A, B, C and so on to the replicas of a key, head first, and then to the other running nodes in numerical order.
    pub(super) fn bind(&mut self, world: &World, arguments: &mut Arguments) -> CommandResult {
        let (_, chain) = shows::chain_of(world, arguments)?;
        let mut nodes: Vec<String> = chain.holders.iter().map(|holder| world.name(holder.node)).collect();
        for place in world.places.iter().filter(|place| place.node.is_some()) {
            let identity = place.disk.identity().map(|it| world.name(it.node));
            nodes.extend(identity.filter(|name| !nodes.contains(name)));
        }
        self.0 = ('A'..='Z').zip(nodes).collect();
        let assignments: Vec<String> = self.0.iter().map(|(letter, name)| format!("{letter}: {name}")).collect();
        Ok(format!("{}\n", assignments.join(", ")))
    }

    /// Replaces the alias letters (A, B, C and so on) in a command's arguments with node names.
    ///
    /// # Errors
    /// Fails if a letter is unassigned, because the scenario would otherwise silently test something else.
    pub(super) fn resolve(&self, command: &Command) -> Result<Command, Box<dyn Error>> {
        let mut command = command.clone();
        for argument in &mut command.args {
            if let Argument::Positional(text) | Argument::KeyValue(_, text) = argument {
                *text = self.node(text)?.into_owned();
            }
        }
        Ok(command)
    }

    /// Replaces the alias letters in a text with node names. If `A` is n2, then `Ab` is n2b, the next node on that host.
    pub(super) fn node<'a>(&self, text: &'a str) -> Result<Cow<'a, str>, Box<dyn Error>> {
        let mut words: Vec<Cow<str>> = text.split(' ').map(Cow::from).collect();
        for word in &mut words {
            let Some((letter, later)) = parse_alias(word) else { continue };
            let name =
                self.0.get(&letter).ok_or_else(|| format!("{word}: no node has that letter, see `help cast`"))?;
            *word = format!("{name}{later}").into();
        }
        Ok(words.join(" ").into())
    }
}

/// Splits an alias such as `Ab` into its letter and its suffix. None if the word is not an alias.
fn parse_alias(word: &str) -> Option<(char, &str)> {
    let letter = word.chars().next().filter(char::is_ascii_uppercase)?;
    let later = &word[1..];
    matches!(later.as_bytes(), [] | [b'b'..=b'z']).then_some((letter, later))
}
