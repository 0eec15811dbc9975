//! The widest form of each data command, from `samples.txt`, for the tests of the memory meter.
//!
//! A line with `>` runs once for each element, with its number for `%` and a value for `@`. In a sample, `<...>` is repeated
//! for each number in the same way, and `^` is the number of elements.

/// The commands that work on one set of keys.
pub struct Family {
    setup: Vec<&'static str>,
    pub samples: Vec<Sample>,
}

#[derive(Clone, Copy)]
pub struct Sample {
    pub text: &'static str,
    /// Whether the command must succeed on data of any size.
    pub is_small: bool,
}

pub fn families() -> Vec<Family> {
    let family = |block: &'static str| {
        let (setup, lines): (Vec<_>, Vec<_>) =
            block.lines().partition(|it| it.starts_with('>') || it.starts_with("once:"));
        let samples = lines.into_iter().flat_map(|line| {
            let is_small = line.starts_with("small: ");
            line.trim_start_matches("small: ").split(" | ").map(move |text| Sample { text, is_small })
        });
        Family { setup, samples: samples.collect() }
    };
    include_str!("samples.txt").split("\n\n").skip(1).map(family).collect()
}

impl Family {
    /// The commands that build the data. `value` must be JSON without spaces.
    pub fn setup(&self, count: usize, value: impl Fn(usize) -> String) -> impl Iterator<Item = String> {
        let lines = self.setup.iter().flat_map(move |line| {
            let (kind, line) = line.split_once(' ').expect("a command");
            (1..=if kind == ">" { count } else { 1 }).map(move |number| (line, number))
        });
        lines.map(move |(line, number)| line.replace('%', &number.to_string()).replace('@', &value(number)))
    }
}

impl Sample {
    pub fn line(self, count: usize) -> String {
        let text = self.text.replace('^', &count.to_string());
        let Some((before, rest)) = text.split_once('<') else { return text };
        let (repeated, after) = rest.split_once('>').expect("a closing bracket");
        let items: Vec<String> = (1..=count).map(|number| repeated.replace('%', &number.to_string())).collect();
        format!("{before}{}{after}", items.join(" "))
    }
}

/// A script that runs the command in its arguments. Lua unpacks only a few thousand, so the script cuts a longer list short.
pub const SCRIPT: &str = "return(redis.call(unpack(ARGV,1,math.min(#ARGV,7000))))";
