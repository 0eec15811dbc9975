"""Runs the slow tests that have not passed at this commit. It can be interrupted and run again."""

import argparse
import os
import signal
import sys
from contextlib import closing, suppress

from ledger import Ledger, State, current_commit, default_path
from parts import PARTS, prepare

# A test binary runs its tests by name, so the order of urgency holds only between batches.
BATCH_TESTS = 60


def run(ledger: Ledger, tests: list[tuple[str, str]], minutes: float) -> None:
    due = [test for test in tests if ledger.state(*test) not in (State.PASSED, State.FLAKY)]
    due.sort(key=lambda test: ledger.urgency(*test))
    for part in dict.fromkeys(part for part, _ in due):
        for command in PARTS[part].needs:
            prepare(*command)
    signal.setitimer(signal.ITIMER_REAL, minutes * 60)
    while due:
        part = due[0][0]
        rank = ledger.urgency(*due[0])[0]
        batch = [test for test in due if test[0] == part and ledger.urgency(*test)[0] == rank][:BATCH_TESTS]
        due = [test for test in due if test not in batch]
        with closing(PARTS[part].run([name for _, name in batch])) as results:
            for name, passed, seconds in results:
                ledger.record(part, name, passed, seconds)
                print(f"{'ok    ' if passed else 'FAILED'} {seconds:6.1f} s  {part}: {name}", flush=True)


def report(ledger: Ledger, tests: list[tuple[str, str]]) -> int:
    """Prints what has not passed. The result is 0 if all has, 1 after a failure, and otherwise 2."""
    print(f"\nAt {ledger.commit}, by {default_path()}:")
    states = {test: ledger.state(*test) for test in tests}
    for part in dict.fromkeys(part for part, _ in tests):
        own = [state for (other, _), state in states.items() if other == part]
        print(f"  {part:26}", ", ".join(f"{own.count(state)} {state.value}" for state in State if state in own))
    failures = [test for test, state in states.items() if state in (State.FAILED, State.FLAKY)]
    for part, name in failures:
        print(f"{states[part, name].value}: {part}: {name}")
    left = sum(state in (State.MISSING, State.STALE) for state in states.values())
    if left:
        print(f"{left} tests have yet to run at this commit; run this again to go on")
    return 1 if failures else 2 if left else 0


def main() -> int:
    choices = sorted({part.split()[0] for part in PARTS})
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", help=f"by default all: {' '.join(choices)}")
    parser.add_argument("--minutes", type=float, default=0, help="stop after this time, without the builds; 0: never")
    arguments = parser.parse_args()
    if unknown := set(arguments.parts) - set(choices):
        parser.error(f"unknown part: {' '.join(unknown)}; the parts are: {' '.join(choices)}")
    # A test that lacks a program fails, instead of being skipped.
    os.environ["CI"] = "true"
    tests = []
    for part in PARTS:
        if part.split()[0] in (arguments.parts or choices):
            tests += [(part, name) for name in PARTS[part].names() or sys.exit(f"the part {part} has no test")]
    ledger = Ledger(default_path(), current_commit())
    for number in (signal.SIGALRM, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    with suppress(KeyboardInterrupt):
        run(ledger, tests, arguments.minutes)
    signal.setitimer(signal.ITIMER_REAL, 0)
    return report(ledger, tests)


sys.exit(main())
