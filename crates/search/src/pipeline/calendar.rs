//! Unix timestamps as dates in UTC.

/// In seconds.
pub(super) const DAY: i64 = 86_400;
/// The year 10000 begins here.
const END_OF_TIME: f64 = 253_402_300_800.0;

const WEEKDAYS: [&str; 7] = ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];
const MONTHS: [(&str, i64); 12] = [
    ("January", 31),
    ("February", 28),
    ("March", 31),
    ("April", 30),
    ("May", 31),
    ("June", 30),
    ("July", 31),
    ("August", 31),
    ("September", 30),
    ("October", 31),
    ("November", 30),
    ("December", 31),
];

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
}

fn days_before(year: i64) -> i64 {
    let leap_days = |year: i64| year / 4 - year / 100 + year / 400;
    365 * (year - 1970) + leap_days(year - 1) - leap_days(1969)
}

impl Date {
    pub fn from_timestamp(timestamp: f64) -> Option<Self> {
        let seconds = (0.0..END_OF_TIME).contains(&timestamp).then_some(timestamp as i64)?;
        let days = seconds / DAY;
        let year = (1970..=1970 + days / 365).rev().find(|year| days_before(*year) <= days)?;
        let leap_day = days_before(year + 1) - days_before(year) - 365;
        let day_of_year = days - days_before(year);
        let mut date = Self { days, year, month: 1, day: day_of_year + 1, day_of_year, second_of_day: seconds % DAY };
        for (_, length) in MONTHS {
            let length = length + if date.month == 2 { leap_day } else { 0 };
            if date.day <= length {
                break;
            }
            date.day -= length;
            date.month += 1;
        }
        Some(date)
    }

    /// Sunday is 0.
    pub fn weekday(&self) -> i64 {
        (self.days + 4) % 7
    }

    /// Appends the date as C's `strftime` prints it, or returns `None` for an unknown conversion.
    pub fn format(&self, mut format: &[u8], text: &mut Vec<u8>) -> Option<()> {
        let weekday = WEEKDAYS[self.weekday() as usize];
        let month = MONTHS[self.month as usize - 1].0;
        let two_digits = |number: i64| format!("{number:02}");
        while let Some(byte) = format.split_off_first() {
            if *byte != b'%' {
                text.push(*byte);
                continue;
            }
            let converted = match format.split_off_first()? {
                b'F' => format!("{}-{:02}-{:02}", self.year, self.month, self.day),
                b'T' => {
                    self.format(b"%H:%M:%S", text)?;
                    continue;
                }
                b'Y' => self.year.to_string(),
                b'y' => two_digits(self.year % 100),
                b'm' => two_digits(self.month),
                b'd' => two_digits(self.day),
                b'j' => format!("{:03}", self.day_of_year + 1),
                b'H' => two_digits(self.second_of_day / 3600),
                b'M' => two_digits(self.second_of_day / 60 % 60),
                b'S' => two_digits(self.second_of_day % 60),
                b'A' => weekday.to_owned(),
                b'a' => weekday[..3].to_owned(),
                b'B' => month.to_owned(),
                b'b' => month[..3].to_owned(),
                b'%' => "%".to_owned(),
                _ => return None,
            };
            text.extend(converted.bytes());
        }
        Some(())
    }
}
