//! Parses the arguments of `GEOSEARCH`, `GEORADIUS` and their variants.

use super::{parse_point, parse_unit};
use crate::commands::{Args, CommandError};
use crate::values::geo::{Point, Shape};
use crate::values::sorted_set::SortedSet;

/// How a command names its center and shape.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Syntax {
    /// `GEORADIUS`: a position and a radius come first.
    Radius,
    /// `GEORADIUSBYMEMBER`: a member and a radius come first.
    RadiusByMember,
    /// `GEOSEARCH`: both are options.
    Search,
}

/// One of the search commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Form {
    pub syntax: Syntax,
    /// Whether it can store its result.
    pub writes: bool,
}

impl Form {
    const SEARCH_STORE: Self = Self { syntax: Syntax::Search, writes: true };

    /// The index of the key to search.
    pub fn source_index(self) -> usize {
        if self == Self::SEARCH_STORE { 2 } else { 1 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    NearestFirst,
    FarthestFirst,
}

/// Which matches are returned, and how.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Options<'a> {
    pub order: Option<Order>,
    pub count: Option<usize>,
    /// Whether the search ends as soon as it has `count` matches.
    pub takes_any: bool,
    pub with_distance: bool,
    pub with_hash: bool,
    pub with_position: bool,
    pub destination: Option<&'a [u8]>,
    pub stores_distance: bool,
}

impl Options<'_> {
    /// The number of values that follow each member in the reply.
    pub fn details(self) -> usize {
        usize::from(self.with_distance) + usize::from(self.with_hash) + usize::from(self.with_position)
    }
}

/// A parsed search.
#[derive(Debug)]
pub(super) struct Query<'a> {
    pub center: Point,
    pub shape: Shape,
    /// The unit of distances in the result, in meters.
    pub unit: f64,
    pub options: Options<'a>,
}

impl<'a> Query<'a> {
    /// Parses a command. A member that is the center is looked up in `index`, which is None for a missing key.
    pub fn parse(args: Args<'a>, form: Form, index: Option<SortedSet<'_>>) -> Result<Self, CommandError> {
        let rest = &args.0[form.source_index() + 1..];
        let options = Options { destination: (form == Form::SEARCH_STORE).then(|| args[1]), ..Options::default() };
        let mut parser = Parser { rest, form, index, origin: None, shape: None, unit: 1.0, options };
        parser.parse_leading()?;
        while !parser.rest.is_empty() {
            parser.parse_option()?;
        }
        parser.finish(args[0])
    }
}

/// How the center was given.
#[derive(Clone, Copy)]
enum Origin {
    Member(Point),
    Position(Point),
}

struct Parser<'a, 'k> {
    /// The arguments that are not parsed yet.
    rest: &'a [&'a [u8]],
    form: Form,
    index: Option<SortedSet<'k>>,
    origin: Option<Origin>,
    shape: Option<Shape>,
    unit: f64,
    options: Options<'a>,
}

impl<'a> Parser<'a, '_> {
    fn take(&mut self, count: usize) -> Result<Args<'a>, CommandError> {
        self.rest.split_off(..count).map(Args).ok_or(CommandError::Syntax)
    }

    fn parse_leading(&mut self) -> Result<(), CommandError> {
        match self.form.syntax {
            Syntax::Radius => self.parse_position()?,
            Syntax::RadiusByMember => self.parse_member()?,
            Syntax::Search => return Ok(()),
        }
        if self.form.syntax == Syntax::RadiusByMember && self.index.is_none() {
            // As in Valkey, the radius is not checked if the key is missing.
            self.shape = Some(Shape::Circle { radius: 0.0 });
            return self.take(2).map(drop);
        }
        self.parse_circle()
    }

    fn parse_option(&mut self) -> Result<(), CommandError> {
        let name = self.take(1)?[0].to_ascii_uppercase();
        let is_search = self.form.syntax == Syntax::Search;
        match &name[..] {
            b"WITHDIST" => self.options.with_distance = true,
            b"WITHHASH" => self.options.with_hash = true,
            b"WITHCOORD" => self.options.with_position = true,
            b"ANY" => self.options.takes_any = true,
            b"ASC" => self.options.order = Some(Order::NearestFirst),
            b"DESC" => self.options.order = Some(Order::FarthestFirst),
            b"COUNT" => self.parse_count()?,
            b"STOREDIST" if self.form == Form::SEARCH_STORE => self.options.stores_distance = true,
            b"STORE" | b"STOREDIST" if self.form.writes && !is_search => {
                self.options.destination = Some(self.take(1)?.0[0]);
                self.options.stores_distance = name == b"STOREDIST";
            }
            _ if is_search => self.parse_area_option(&name)?,
            _ => return Err(CommandError::Syntax),
        }
        Ok(())
    }

    /// An option may be repeated, but not combined with its alternatives. A polygon has its own center.
    fn parse_area_option(&mut self, name: &[u8]) -> Result<(), CommandError> {
        match (name, self.origin, &self.shape) {
            (b"BYPOLYGON", None, None | Some(Shape::Polygon(_))) if self.rest.len() >= 2 => self.parse_polygon(),
            (_, _, Some(Shape::Polygon(_))) => Err(CommandError::Syntax),
            (b"FROMMEMBER", None | Some(Origin::Member(_)), _) => self.parse_member(),
            (b"FROMLONLAT", None | Some(Origin::Position(_)), _) => self.parse_position(),
            (b"BYRADIUS", _, None | Some(Shape::Circle { .. })) => self.parse_circle(),
            (b"BYBOX", _, None | Some(Shape::Box { .. })) => self.parse_box(),
            _ => Err(CommandError::Syntax),
        }
    }

    fn parse_count(&mut self) -> Result<(), CommandError> {
        let count = usize::try_from(self.take(1)?.integer(0)?).ok().filter(|&count| count > 0);
        self.options.count = Some(count.ok_or_else(|| CommandError::other("ERR COUNT must be > 0"))?);
        Ok(())
    }

    fn parse_position(&mut self) -> Result<(), CommandError> {
        self.origin = Some(Origin::Position(parse_point(self.take(2)?, 0)?));
        Ok(())
    }

    fn parse_member(&mut self) -> Result<(), CommandError> {
        let member = self.take(1)?.0[0];
        // Any center will do for a missing key.
        let score = self.index.map_or(Some(0.0), |index| index.score(member)).ok_or_else(|| {
            let name = String::from_utf8_lossy(member).replace(['\r', '\n'], " ");
            CommandError::other(format!("ERR member {name} does not exist"))
        })?;
        self.origin = Some(Origin::Member(Point::from_score(score)));
        Ok(())
    }

    fn parse_circle(&mut self) -> Result<(), CommandError> {
        let args = self.take(2)?;
        let radius = args.double(0).map_err(|_| CommandError::other("ERR need numeric radius"))?;
        if radius < 0.0 {
            return Err(CommandError::other("ERR radius cannot be negative"));
        }
        self.unit = parse_unit(args[1])?;
        self.shape = Some(Shape::Circle { radius: radius * self.unit });
        Ok(())
    }

    fn parse_box(&mut self) -> Result<(), CommandError> {
        let args = self.take(3)?;
        let width = args.double(0).map_err(|_| CommandError::other("ERR need numeric width"))?;
        let height = args.double(1).map_err(|_| CommandError::other("ERR need numeric height"))?;
        if width < 0.0 || height < 0.0 {
            return Err(CommandError::other("ERR height or width cannot be negative"));
        }
        self.unit = parse_unit(args[2])?;
        self.shape = Some(Shape::Box { width: width * self.unit, height: height * self.unit });
        Ok(())
    }

    fn parse_polygon(&mut self) -> Result<(), CommandError> {
        let count = self.take(1)?.integer(0).ok().and_then(|count| i32::try_from(count).ok());
        let count = count.ok_or_else(|| CommandError::other("ERR invalid number of vertices"))?;
        let count = usize::try_from(count).ok().filter(|count| (3..=self.rest.len() / 2).contains(count));
        let count =
            count.ok_or_else(|| CommandError::other("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices"))?;
        let args = self.take(2 * count)?;
        let vertices = (0..count).map(|vertex| parse_point(args, 2 * vertex)).collect::<Result<_, _>>()?;
        self.shape = Some(Shape::Polygon(vertices));
        Ok(())
    }

    fn finish(self, command: &[u8]) -> Result<Query<'a>, CommandError> {
        let Self { origin, shape, unit, options, .. } = self;
        if options.destination.is_some() && options.details() > 0 {
            let subject = if self.form == Form::SEARCH_STORE { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            let text = format!("ERR {subject} is not compatible with WITHDIST, WITHHASH and WITHCOORD options");
            return Err(CommandError::other(text));
        }
        let missing = |choices: &str| {
            let command = String::from_utf8_lossy(command);
            CommandError::other(format!("ERR exactly one of {choices} can be specified for {command}"))
        };
        let center = origin.map(|(Origin::Member(point) | Origin::Position(point))| point);
        let center =
            center.or_else(|| shape.as_ref()?.own_center()).ok_or_else(|| missing("FROMMEMBER or FROMLONLAT"))?;
        let shape = shape.ok_or_else(|| missing("BYRADIUS, BYBOX and BYPOLYGON"))?;
        if options.takes_any && options.count.is_none() {
            return Err(CommandError::other("ERR the ANY argument requires COUNT argument"));
        }
        Ok(Query { center, shape, unit, options })
    }
}
