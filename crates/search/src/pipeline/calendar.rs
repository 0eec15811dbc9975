//! Unix timestamps as dates in UTC.

use jiff::tz::Offset;
use jiff::{Timestamp, civil};

use crate::arguments::parse;

/// In seconds.
pub(super) const DAY: i64 = 86_400;
/// In seconds, before or after 1970. The year of a later time would not fit 32 bits.
const MAX_TIMESTAMP: f64 = 6e16;
/// The days of 400 years, after which the calendar repeats.
const CYCLE_DAYS: i64 = 146_097;
/// As in Redis, a longer formatted date is a missing value.
const MAX_TEXT_BYTES: usize = 1023;

const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];
const WEEKDAYS: [&str; 7] = ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];

pub(super) struct Date {
    /// Since 1970.
    pub days: i64,
    pub year: i64,
    /// From 1.
    pub month: i64,
    /// From 1.
    pub day: i64,
    /// From 0.
    pub day_of_year: i64,
    second_of_day: i64,
    /// The same day in the 400 years from 1970 on, because jiff's years end long before those of Redis.
    in_first_cycle: civil::Date,
}

/// What a conversion of `strftime` prints.
enum Conversion {
    /// A number, its least width, and the byte that fills that width.
    Number(i64, usize, u8),
    Text(&'static str),
    /// Short for another format.
    Format(&'static str),
}

impl Date {
    pub fn from_timestamp(timestamp: f64) -> Option<Self> {
        let seconds = (timestamp.abs() <= MAX_TIMESTAMP).then_some(timestamp as i64)?;
        let days = seconds.div_euclid(DAY);
        let date = Offset::UTC.to_datetime(Timestamp::from_second(days.rem_euclid(CYCLE_DAYS) * DAY).ok()?).date();
        Some(Self {
            days,
            year: i64::from(date.year()) + 400 * days.div_euclid(CYCLE_DAYS),
            month: date.month().into(),
            day: date.day().into(),
            day_of_year: i64::from(date.day_of_year()) - 1,
            second_of_day: seconds.rem_euclid(DAY),
            in_first_cycle: date,
        })
    }

    pub fn timestamp(&self) -> i64 {
        self.days * DAY + self.second_of_day
    }

    /// Sunday is 0.
    pub fn weekday(&self) -> i64 {
        self.in_first_cycle.weekday().to_sunday_zero_offset().into()
    }

    /// The date as glibc's `strftime` prints it in the C locale, unless that is too long. jiff's own
    /// formats have neither widths nor the flag `^`, and fail on an unknown conversion.
    pub fn format(&self, mut format: &[u8]) -> Option<Vec<u8>> {
        let mut text = Vec::new();
        while let Some(&byte) = format.split_off_first() {
            if byte == b'%' {
                text.extend(self.directive(&mut format)?);
            } else {
                text.push(byte);
            }
            if text.len() > MAX_TEXT_BYTES {
                return None;
            }
        }
        Some(text)
    }

    /// Consumes and prints what follows a `%`: flags, a width and a conversion. An unknown
    /// conversion stands for itself.
    fn directive(&self, format: &mut &[u8]) -> Option<Vec<u8>> {
        let start = *format;
        let flags = take_any(format, b"-_0^");
        let width = take_any(format, b"0123456789");
        let width: usize = if width.is_empty() { 0 } else { parse(width).filter(|width| *width <= MAX_TEXT_BYTES)? };
        // These choose the eras and digits of other locales.
        take_any(format, b"EO");
        let (mut text, own_width, own_fill) = match format.split_off_first().and_then(|name| self.conversion(*name)) {
            Some(Conversion::Number(number, width, fill)) => (number.to_string().into_bytes(), width, fill),
            Some(Conversion::Text(text)) => (text.into(), 0, b' '),
            Some(Conversion::Format(format)) => (self.format(format.as_bytes())?, 0, b' '),
            None => return Some([b"%", &start[..start.len() - format.len()]].concat()),
        };
        if flags.contains(&b'^') {
            text.make_ascii_uppercase();
        }
        let (width, fill) = match flags.iter().rfind(|flag| **flag != b'^') {
            Some(b'-') => (width, b' '),
            Some(b'_') => (width.max(own_width), b' '),
            Some(_) => (width.max(own_width), b'0'),
            None => (width.max(own_width), own_fill),
        };
        Some([vec![fill; width.saturating_sub(text.len())], text].concat())
    }

    fn conversion(&self, name: u8) -> Option<Conversion> {
        use Conversion::{Format, Number, Text};
        let two_digits = |number| Number(number, 2, b'0');
        let weekday = WEEKDAYS[self.weekday() as usize];
        let month = MONTHS[self.month as usize - 1];
        let hour = self.second_of_day / 3600;
        let clock_hour = (hour + 11) % 12 + 1;
        let since_monday = (self.weekday() + 6) % 7;
        let week = self.in_first_cycle.iso_week_date();
        let week_year = self.year + i64::from(week.year() - self.in_first_cycle.year());
        Some(match name {
            b'a' => Text(&weekday[..3]),
            b'A' => Text(weekday),
            b'b' | b'h' => Text(&month[..3]),
            b'B' => Text(month),
            b'c' => Format("%a %b %e %T %Y"),
            b'C' => two_digits(self.year.div_euclid(100)),
            b'd' => two_digits(self.day),
            b'D' | b'x' => Format("%m/%d/%y"),
            b'e' => Number(self.day, 2, b' '),
            b'F' => Format("%Y-%m-%d"),
            b'g' => two_digits(week_year.rem_euclid(100)),
            b'G' => Number(week_year, 1, b'0'),
            b'H' => two_digits(hour),
            b'I' => two_digits(clock_hour),
            b'j' => Number(self.day_of_year + 1, 3, b'0'),
            b'k' => Number(hour, 2, b' '),
            b'l' => Number(clock_hour, 2, b' '),
            b'm' => two_digits(self.month),
            b'M' => two_digits(self.second_of_day / 60 % 60),
            b'n' => Text("\n"),
            b'p' => Text(if hour < 12 { "AM" } else { "PM" }),
            b'P' => Text(if hour < 12 { "am" } else { "pm" }),
            b'r' => Format("%I:%M:%S %p"),
            b'R' => Format("%H:%M"),
            b's' => Number(self.timestamp(), 1, b' '),
            b'S' => two_digits(self.second_of_day % 60),
            b't' => Text("\t"),
            b'T' | b'X' => Format("%H:%M:%S"),
            b'u' => Number(since_monday + 1, 1, b'0'),
            b'U' => two_digits((self.day_of_year + 7 - self.weekday()) / 7),
            b'V' => two_digits(week.week().into()),
            b'w' => Number(self.weekday(), 1, b'0'),
            b'W' => two_digits((self.day_of_year + 7 - since_monday) / 7),
            b'y' => two_digits(self.year.rem_euclid(100)),
            b'Y' => Number(self.year, 1, b'0'),
            b'z' => Text("+0000"),
            b'Z' => Text("GMT"),
            b'%' => Text("%"),
            _ => return None,
        })
    }
}

/// Consumes the bytes at the start of a text that are among `bytes`.
fn take_any<'a>(text: &mut &'a [u8], bytes: &[u8]) -> &'a [u8] {
    let (taken, rest) = text.split_at(text.iter().take_while(|byte| bytes.contains(byte)).count());
    *text = rest;
    taken
}
