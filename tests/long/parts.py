"""What the long suite consists of, and how each part is built, listed and run."""

import json
import os
import re
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import IO

CORES = len(os.sched_getaffinity(0))
PROCESS_THREADS = 3 * CORES // 2

# The same packages and features as in tests/suites.sh, so that one build serves both.
PACKAGES = ["keyval", "keyval-lab", "keyval-routing", "keyval-store"]
TARGETS = ["--lib", "--test=cluster", "--test=differential", "--test=offline"]

# CI runs the seeds before these.
SEEDS = range(37, 137, 10)

# A test's name, whether it has passed, and its time in seconds.
Result = tuple[str, bool, float]


@cache
def build() -> dict[str, list[dict]]:
    """Builds the tests, and returns Cargo's artifacts for each target's name, or for "lib"."""
    command = [os.environ.get("CARGO", "cargo"), "test", "--locked", "--no-run", "--profile=long", "--features=planted"]
    command += [f"--package={package}" for package in PACKAGES] + TARGETS
    output = subprocess.check_output([*command, "--message-format=json-render-diagnostics"], text=True)
    artifacts: dict[str, list[dict]] = {}
    for message in map(json.loads, output.splitlines()):
        if message.get("executable"):
            target = message["target"]
            artifacts.setdefault("lib" if target["kind"] == ["lib"] else target["name"], []).append(message)
    return artifacts


@cache
def prepare(*command: str) -> None:
    subprocess.run(command, check=True)


@contextmanager
def output_of(command: list[str], **options) -> Iterator[IO[str]]:
    """Runs a command. If the run is interrupted, the command ends with all that it has started."""
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, start_new_session=True, **options) as process:
        try:
            yield process.stdout
        except BaseException:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            raise
    if process.returncode != 0:
        raise subprocess.CalledProcessError(process.returncode, command[0])


@dataclass
class Tests:
    """The tests of a Cargo target whose reason for `#[ignore]` begins with `word`. None: those without one."""

    target: str
    word: str | None
    threads: int
    module: str = ""
    environment: dict[str, str] = field(default_factory=dict)
    needs: list[tuple[str, ...]] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.artifacts: dict[str, dict] = {}

    def names(self) -> list[str]:
        for artifact in build()[self.target]:
            # With --bench, a test binary runs no test, and prints each with its reason.
            listing = subprocess.check_output([artifact["executable"], "--bench", "--format=pretty"], text=True)
            for name, word in re.findall(r"^test (\S+) .*\.\.\. ignored(?:, (\w+): .*)?$", listing, re.MULTILINE):
                if (word or None) == self.word and self.module in name:
                    self.artifacts[name] = artifact
        return list(self.artifacts)

    def run(self, names: list[str]) -> Iterator[Result]:
        for artifact in build()[self.target]:
            own = [name for name in names if self.artifacts[name] is artifact]
            if own:
                yield from self.run_in(artifact, own)

    def run_in(self, artifact: dict, names: list[str]) -> Iterator[Result]:
        command = [artifact["executable"], "-Zunstable-options", "--format=json", "--report-time", "--include-ignored"]
        command += [f"--test-threads={self.threads}", "--exact", *names]
        environment = os.environ | self.environment | {"RUSTC_BOOTSTRAP": "1"}
        running = set()
        with (
            suppress(subprocess.CalledProcessError),
            output_of(command, env=environment, cwd=Path(artifact["manifest_path"]).parent) as lines,
        ):
            for line in lines:
                event = json.loads(line) if line.startswith('{ "type": "test"') else {"event": None}
                if event["event"] == "started":
                    running.add(event["name"])
                elif event["event"] in ("ok", "failed"):
                    running.remove(event["name"])
                    print(event.get("stdout", ""), end="")
                    yield event["name"], event["event"] == "ok", event["exec_time"]
        # The binary has crashed.
        yield from ((name, False, 0.0) for name in running)


class Simulations:
    """Runs of `keyval-lab sim`, each named by its arguments."""

    needs = ()

    def __init__(self, has_planted_bugs: bool) -> None:
        self.has_planted_bugs = has_planted_bugs

    def command(self) -> list[str]:
        return [next(it["executable"] for it in build()["keyval-lab"] if not it["profile"]["test"]), "sim"]

    def names(self) -> list[str]:
        if not self.has_planted_bugs:
            return [f"run --seeds {first}..{first + SEEDS.step} --minutes 2 --no-shrink" for first in SEEDS]
        listing = subprocess.check_output([*self.command(), "plants"], text=True)
        return [f"teeth {line.split()[0]}" for line in listing.splitlines()]

    def run(self, names: list[str]) -> Iterator[Result]:
        for name in names:
            start = time.monotonic()
            try:
                with output_of([*self.command(), *name.split()]) as lines:
                    output = lines.read()
                passed = True
            except subprocess.CalledProcessError:
                print(output, end="")
                passed = False
            yield name, passed, time.monotonic() - start


PROGRAMS = [("tests/programs/install.sh",)]
RELEASES = [("tests/released-binary.sh", version) for version in ("0.6.0", "0.7.0")]
COMPRESSED = {"KEYVAL_TEST_COMPRESS_ALL": "1"}

# The ledger knows a test by its name and by its key here. ONLY chooses by a key's first word.
PARTS: dict[str, Tests | Simulations] = {
    "upgrade": Tests("cluster", "upgrade", 1, needs=RELEASES),
    "cluster": Tests("cluster", "slow", PROCESS_THREADS, needs=PROGRAMS),
    "simulation": Simulations(has_planted_bugs=False),
    "differential": Tests("differential", "slow", 1),
    "model": Tests("lib", "model", CORES),
    "planted": Simulations(has_planted_bugs=True),
    "alone": Tests("cluster", "alone", 1, needs=PROGRAMS),
    # CI runs these on the default layout, which is packed.
    "spread": Tests("cluster", None, PROCESS_THREADS, environment={"KEYVAL_SPREAD": "always"}, needs=PROGRAMS),
    "compressed offline": Tests("offline", None, CORES, "commands::", COMPRESSED),
    "compressed differential": Tests("differential", None, CORES, "", COMPRESSED),
    "compressed programs": Tests("cluster", None, CORES, "programs::", COMPRESSED, PROGRAMS),
    "compressed slow programs": Tests("cluster", "slow", CORES, "programs::", COMPRESSED, PROGRAMS),
}
