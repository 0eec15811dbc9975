// Formats numbers, sizes and times. A missing value becomes a dash.

const MISSING = "–";
const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const precise = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
const clock = new Intl.DateTimeFormat(undefined, { timeStyle: "medium", hourCycle: "h23" });
const weekday = new Intl.DateTimeFormat("en", { weekday: "short" });
const calendar = new Intl.DateTimeFormat("en", { dateStyle: "full" });

const orMissing = (format) => (value) => (Number.isFinite(value) ? format(value) : MISSING);

function scaled(value, base, units) {
  const fitting = units.findIndex((_, power) => value < 999.5 * base ** power);
  const power = fitting < 0 ? units.length - 1 : fitting;
  return `${precise.format(value / base ** power)} ${units[power]}`;
}

export const count = orMissing((value) => whole.format(value));
export const compact = orMissing((value) => short.format(Math.round(value * 10) / 10));
export const percent = orMissing((share) => `${precise.format(share * 100)}%`);
export const bytes = orMissing((value) => scaled(value, 1024, ["B", "KiB", "MiB", "GiB", "TiB"]));
export const microseconds = orMissing((value) => scaled(value, 1000, ["µs", "ms", "s"]));
export const time = orMissing((ms) => clock.format(ms));
export const dayAndTime = orMissing((ms) => `${weekday.format(ms)} ${clock.format(ms)}`);
export const date = orMissing((ms) => calendar.format(ms));

/** The two largest units, as in "3 h 5 min". */
export const duration = orMissing((ms) => {
  const seconds = Math.ceil(ms / 1000);
  const amounts = [seconds / 86_400, (seconds / 3600) % 24, (seconds / 60) % 60, seconds % 60].map(Math.floor);
  const first = amounts.findIndex((amount) => amount > 0);
  const parts = ["d", "h", "min", "s"].map((unit, index) => amounts[index] > 0 && `${amounts[index]} ${unit}`);
  return first < 0
    ? "0 s"
    : parts
        .slice(first, first + 2)
        .filter(Boolean)
        .join(" ");
});

export function plural(number, noun, nouns = `${noun}s`) {
  return `${count(number)} ${number === 1 ? noun : nouns}`;
}

export function sum(items, measure) {
  return items.reduce((total, item) => total + (measure(item) ?? 0), 0);
}
