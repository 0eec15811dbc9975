"""The results of the long suite, which outlast its runs and the build directory."""

import hashlib
import json
import os
import subprocess
import time
from collections import defaultdict
from enum import Enum
from pathlib import Path


class State(Enum):
    FAILED = "failed"
    FLAKY = "passed only on a retry"
    MISSING = "never run"
    STALE = "passed at another commit"
    PASSED = "passed"


def default_path() -> Path:
    state = Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local/state")
    return Path(os.environ.get("KEYVAL_LEDGER") or state / "keyval/ledger.jsonl")


def current_commit() -> str:
    """The commit, and a digest of the uncommitted changes if there are any."""
    commit = subprocess.check_output(["git", "rev-parse", "--short=12", "HEAD"], text=True).strip()
    changes = subprocess.check_output(["git", "diff", "HEAD"])
    return f"{commit}+{hashlib.sha256(changes).hexdigest()[:8]}" if changes else commit


class Ledger:
    """A file with one JSON line for each run of a test, oldest first."""

    def __init__(self, path: Path, commit: str) -> None:
        self.commit = commit
        self.runs: dict[tuple[str, str], list[dict]] = defaultdict(list)
        path.parent.mkdir(parents=True, exist_ok=True)
        self.file = path.open("a+", buffering=1)
        self.file.seek(0)
        for line in self.file:
            run = json.loads(line)
            self.runs[run["part"], run["test"]].append(run)

    def record(self, part: str, test: str, passed: bool, seconds: float) -> None:
        run = {
            "part": part,
            "test": test,
            "commit": self.commit,
            "passed": passed,
            "seconds": round(seconds, 1),
            "ended": int(time.time()),
        }
        self.runs[part, test].append(run)
        self.file.write(json.dumps(run) + "\n")

    def state(self, part: str, test: str) -> State:
        runs = self.runs[part, test]
        if not runs:
            return State.MISSING
        results = [run["passed"] for run in runs if run["commit"] == self.commit]
        if not results:
            return State.STALE if runs[-1]["passed"] else State.FAILED
        if all(results):
            return State.PASSED
        return State.FLAKY if results[-1] else State.FAILED

    def urgency(self, part: str, test: str) -> tuple[int, int]:
        """Lower runs first. A failure at this commit comes last, so that it cannot use up every run."""
        runs = self.runs[part, test]
        if not runs:
            return (1, 0)
        last = runs[-1]
        rank = 2 if last["passed"] else 3 if last["commit"] == self.commit else 0
        return (rank, last["ended"])
