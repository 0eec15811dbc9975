//! Checks the history of the transfer workload.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use super::teller::BALANCE;
use super::{ACCOUNTS, Account, History, OPENING_BALANCE, Outcome, Transfer};

const TOTAL: i64 = ACCOUNTS as i64 * OPENING_BALANCE;

/// The ways in which the transfers between accounts can turn out wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
enum Rule {
    /// An atomic read of all balances did not add up to the opening total.
    WrongTotal,
    /// An acknowledged transfer is in neither account.
    Lost,
    /// A transfer is in only one account.
    Torn,
    /// A transfer was applied more than once.
    Repeated,
    /// A refused transfer was applied.
    RefusedButApplied,
    /// A final balance does not follow from the account's transfers.
    WrongBalance,
    /// An account could not be read or deleted at the end.
    Locked,
}

/// All violations of one rule.
#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    rule: Rule,
    times: usize,
    /// A description of the first violation of the rule.
    what: String,
}

/// The number of transfers with each outcome, and of atomic reads of all balances.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
struct Counts {
    acknowledged: usize,
    refused: usize,
    unknown: usize,
    audits: usize,
}

/// The result of the transfer workload.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Verdict {
    #[serde(flatten)]
    counts: Counts,
    pub findings: Vec<Finding>,
}

impl Verdict {
    pub(super) fn of(history: &History) -> Self {
        let mut findings: BTreeMap<Rule, Finding> = BTreeMap::new();
        let audits = history.audits.iter().filter_map(|balances| check_audit(balances));
        let locked = history.locked.iter().map(|name| (Rule::Locked, format!("{name} could not be deleted")));
        for (rule, what) in audits.chain(check_accounts(history)).chain(locked) {
            findings.entry(rule).or_insert(Finding { rule, times: 0, what }).times += 1;
        }
        let count = |wanted| history.transfers.iter().filter(|(_, outcome)| *outcome == wanted).count();
        let [acknowledged, refused, unknown] = [Outcome::Acknowledged, Outcome::Refused, Outcome::Unknown].map(count);
        let counts = Counts { acknowledged, refused, unknown, audits: history.audits.len() };
        Self { counts, findings: findings.into_values().collect() }
    }
}

type Violation = (Rule, String);

fn check_audit(balances: &[Option<i64>]) -> Option<Violation> {
    let show = |balance: &Option<i64>| balance.map_or("nothing".into(), |balance| balance.to_string());
    let describe = || balances.iter().map(show).collect::<Vec<_>>().join(" + ");
    let is_wrong = balances.iter().copied().sum::<Option<i64>>() != Some(TOTAL);
    is_wrong.then(|| (Rule::WrongTotal, format!("an audit saw {}, which is not {TOTAL}", describe())))
}

fn check_accounts(history: &History) -> Vec<Violation> {
    let Some(accounts) = &history.accounts else {
        return vec![(Rule::Locked, "the accounts could not be read at the end".into())];
    };
    let (mut expected, mut violations) = ([OPENING_BALANCE; ACCOUNTS], Vec::new());
    for (transfer, outcome) in &history.transfers {
        let times = [transfer.from, transfer.to].map(|side| accounts[side].get(&transfer.id).copied().unwrap_or(0));
        expected[transfer.from] -= times[0] * transfer.amount;
        expected[transfer.to] += times[1] * transfer.amount;
        violations.extend(check_transfer(transfer, *outcome, times));
    }
    violations.extend(accounts.iter().zip(expected).enumerate().filter_map(check_balance));
    violations
}

/// Checks that a transfer was applied as its reply says. `times` is how often it was applied to the source and to the destination.
fn check_transfer(transfer: &Transfer, outcome: Outcome, times: [i64; 2]) -> Option<Violation> {
    let rule = match (outcome, times) {
        (Outcome::Acknowledged | Outcome::Unknown, [1, 1]) | (Outcome::Refused | Outcome::Unknown, [0, 0]) => {
            return None;
        }
        (_, [source, destination]) if source != destination => Rule::Torn,
        (Outcome::Acknowledged, [0, 0]) => Rule::Lost,
        (Outcome::Refused, _) => Rule::RefusedButApplied,
        _ => Rule::Repeated,
    };
    let (Transfer { id, from, to, method, .. }, [source, destination]) = (transfer, times);
    let sides = format!("{source} times in account {from} and {destination} times in account {to}");
    Some((rule, format!("transfer {id} ({method:?}, {outcome:?}) was applied {sides}")))
}

fn check_balance((number, (account, expected)): (usize, (&Account, i64))) -> Option<Violation> {
    let found = match account.get(BALANCE) {
        Some(balance) if *balance == expected => return None,
        Some(balance) => format!("the balance {balance}"),
        None => "no balance".into(),
    };
    Some((Rule::WrongBalance, format!("account {number} has {found}, but its transfers add up to {expected}")))
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Counts { acknowledged, refused, unknown, audits } = self.counts;
        writeln!(f, "transfers: {acknowledged} acknowledged, {refused} refused, {unknown} unknown, {audits} audits")?;
        self.findings.iter().try_for_each(|Finding { times, what, .. }| writeln!(f, "  {what} ({times} like this)"))
    }
}

#[cfg(test)]
mod tests {
    use super::super::Method;
    use super::*;

    /// A history with one transfer of 5 from account 0 to account 1. `times` is how often it was applied to each account.
    fn history(outcome: Outcome, times: [i64; 2]) -> History {
        let mut accounts = vec![Account::from([(BALANCE.into(), OPENING_BALANCE)]); ACCOUNTS];
        for ((account, times), amount) in accounts.iter_mut().zip(times).zip([-5, 5]).filter(|((_, it), _)| *it > 0) {
            account.extend([(BALANCE.into(), OPENING_BALANCE + times * amount), ("0-0".into(), times)]);
        }
        let transfer = Transfer { id: "0-0".into(), from: 0, to: 1, amount: 5, method: Method::Watch };
        History { transfers: vec![(transfer, outcome)], accounts: Some(accounts), ..History::default() }
    }

    fn broken_rules(history: &History) -> Vec<Rule> {
        Verdict::of(history).findings.iter().map(|finding| finding.rule).collect()
    }

    #[test]
    fn a_transfer_must_be_applied_as_its_reply_says() {
        use Outcome::{Acknowledged, Refused, Unknown};
        for (outcome, times, expected) in [
            (Acknowledged, [1, 1], None),
            (Refused, [0, 0], None),
            (Unknown, [0, 0], None),
            (Unknown, [1, 1], None),
            (Acknowledged, [0, 0], Some(Rule::Lost)),
            (Acknowledged, [1, 0], Some(Rule::Torn)),
            (Unknown, [0, 1], Some(Rule::Torn)),
            (Acknowledged, [2, 2], Some(Rule::Repeated)),
            (Unknown, [2, 2], Some(Rule::Repeated)),
            (Refused, [1, 1], Some(Rule::RefusedButApplied)),
        ] {
            assert_eq!(broken_rules(&history(outcome, times)), Vec::from_iter(expected), "{outcome:?} {times:?}");
        }
    }

    #[test]
    fn an_overwritten_balance_is_found() {
        let mut history = history(Outcome::Acknowledged, [1, 1]);
        history.accounts.as_mut().unwrap()[1].insert(BALANCE.into(), OPENING_BALANCE);
        assert_eq!(broken_rules(&history), [Rule::WrongBalance]);
    }

    #[test]
    fn audits_with_another_total_or_a_missing_account_are_counted() {
        let mut audits = vec![vec![Some(OPENING_BALANCE); ACCOUNTS]; 3];
        (audits[1][0], audits[2][0], audits[2][1]) = (Some(995), None, Some(2 * OPENING_BALANCE));
        let text = Verdict::of(&History { audits, ..history(Outcome::Refused, [0, 0]) }).to_string();
        assert!(
            text.starts_with("transfers: 0 acknowledged, 1 refused, 0 unknown, 3 audits\n  an audit saw 995 + 1000")
        );
        assert!(text.ends_with("which is not 8000 (2 like this)\n"), "{text}");
    }

    #[test]
    fn an_account_that_cannot_be_read_or_deleted_counts_as_locked() {
        assert_eq!(broken_rules(&History::default()), [Rule::Locked]);
        let history = History { locked: vec!["a".into()], ..history(Outcome::Acknowledged, [1, 1]) };
        assert_eq!(broken_rules(&history), [Rule::Locked]);
    }
}
