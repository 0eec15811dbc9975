# `make` alone lists the targets. CI calls the same ones.

CARGO ?= cargo
TARGET := $(abspath $(or $(CARGO_TARGET_DIR),target))
TOOLS := target/tools
DIST := $(CURDIR)/target/dist
DENY_VERSION := 0.20.2
FUZZ_SECONDS ?= 60
COMPOSE ?= $(shell if docker compose version >/dev/null 2>&1; then echo docker compose; else echo docker-compose; fi)
SEEDS ?= 1..101
NIGHT ?= 10000..40000
MINUTES ?= 10
COUNT ?= 100
N ?= 2
QUICK ?=
PARTS ?= layouts cluster headline types queues failover
BENCH_FLAGS ?=
BENCH_RESULTS = $(if $(QUICK),target/bench,benches/results)
TESTS ?=
ALSO ?=
ONLY ?=
IMAGE ?= keyval
ACTIONLINT ?= actionlint
BUILD_FLAGS ?=
# If set, `make package` and `make image` use profile-guided optimisation, as releases do.
PGO ?=

# Tests keep their data directories in memory if 4 GiB are free there: a busy disk delays Raft writes and causes elections.
TEST_TMPDIR ?= $(shell [ "$$(df --output=avail -BG /dev/shm 2>/dev/null | tr -dc 0-9)" -ge 4 ] 2>/dev/null && echo /dev/shm || echo "$${TMPDIR:-/tmp}")
CARGO_TEST = TMPDIR=$(TEST_TMPDIR) $(CARGO) test --locked
RUN_STAGES = TEST_TMPDIR=$(TEST_TMPDIR) CARGO=$(CARGO)

# Tests without a mesh that take more than a few seconds. `make check` leaves them to `make test` and `make test-rest`.
SLOWER_TESTS := actor_sim:: ::exhaustive:: ::random:: postgres:: power_goes_off regress:: scenarios:: tutorial::

UNLINTED_SCRIPTS := docker/advisories.sh docker/base-images.sh docker/engine.sh docker/test.sh fuzz/run.sh fuzz/watched.sh
SCRIPTS = .ci/run .ci/install .ci/environment $(addprefix packaging/debian/,postinst prerm postrm) $(filter-out $(UNLINTED_SCRIPTS),$(shell find benches crates docker examples fuzz packaging tests -name '*.sh'))

.PHONY: help run check test test-rest test-long test-costs test-weekly verify fix build package image dist bench micro sim hunt sim-night teeth lab simulator up scale down test-docker test-kubernetes fuzz

help: ## List the targets
	@awk 'BEGIN {FS = ":.*## "} /^[a-z-]+:.*## / {printf "  make %-12s %s\n", $$1, $$2}' Makefile

run: ## Start a three-node mesh on this machine (a quick release build; Ctrl-C stops it)
	$(CARGO) build --release --locked --package keyval --config .cargo/quick.toml $(BUILD_FLAGS)
	./target/release/keyval local

check: ## Check format and lints and run the fast tests; use it before each commit
	$(CARGO) fmt --all --check
	$(CARGO) clippy --locked --all-targets --features planted -- -D warnings
	$(CARGO_TEST) --lib --test offline -- --quiet $(addprefix --skip ,$(SLOWER_TESTS))

test: ## Run the offline tests and a process test of each feature, in a debug build; any others: make test TESTS="--test offline scenarios::"
ifeq ($(TESTS),)
	$(RUN_STAGES) tests/quick.sh
else
	$(CARGO_TEST) $(TESTS)
endif

test-rest: ## Run the other tests of CI; those that compare with other programs are skipped without them
	$(RUN_STAGES) tests/rest.sh $(ALSO)

test-long: MINUTES = 0
test-long: ## Run the slow tests that have not passed at this commit, and go on after an interruption: make test-long MINUTES=20 ONLY="upgrade planted"
	TMPDIR=$(TEST_TMPDIR) CARGO=$(CARGO) python3 -B tests/long --minutes $(MINUTES) $(ONLY)

test-costs: build ## Count instructions, system calls and messages, and compare them with the recorded ones
	python3 -B tests/costs --keyval "$(TARGET)/release/keyval"

test-weekly: ## Run fuzzing, containers, Kubernetes and long simulations, for hours; some parts: make test-weekly ONLY=fuzz
	$(RUN_STAGES) tests/weekly.sh $(ONLY)

verify: ## Check format, lints, scripts and licences; changes nothing
	$(CARGO) fmt --all --check
	$(CARGO) clippy --locked --workspace --all-targets --features planted -- -D warnings
	@command -v shellcheck >/dev/null || { echo "make verify needs shellcheck (apt-get install shellcheck)" >&2; exit 1; }
	shellcheck $(SCRIPTS)
	@if command -v $(ACTIONLINT) >/dev/null; then $(ACTIONLINT); else echo "the workflows are not checked: install actionlint" >&2; [ -z "$$CI" ]; fi
	tests/programs/lint.sh
	$(MAKE) --no-print-directory $(TOOLS)/bin/cargo-deny
	$(CARGO) fetch --locked --quiet
	$(TOOLS)/bin/cargo-deny --offline --log-level error check licenses bans sources
	@docker/advisories.sh $(TOOLS)/bin/cargo-deny

fix: ## Format, and apply the fixes that the linter suggests
	$(CARGO) fmt --all
	$(CARGO) clippy --fix --allow-dirty --allow-staged --all-targets
	$(CARGO) fmt --all
	tests/programs/lint.sh --fix

build: ## Build the release binary
	$(CARGO) build --release --locked --package keyval $(BUILD_FLAGS)

package: $(if $(KEYVAL_BINARY),,$(if $(PGO),dist,build)) ## Build a tarball and a .deb in target/package, from the release binary, that of PGO=1, or KEYVAL_BINARY
	KEYVAL_BINARY="$(or $(KEYVAL_BINARY),$(if $(PGO),$(DIST),$(TARGET))/release/keyval)" packaging/build.sh "$(TARGET)/package"

image: ## Build the container image: make image PGO=1 IMAGE=registry.example/keyval:VERSION
	docker build -f docker/Dockerfile --build-arg PGO=$(PGO) -t $(IMAGE) .

dist: ## Build target/dist/release/keyval with profile-guided optimisation (two release builds and a minute of training)
	CARGO=$(CARGO) packaging/pgo.sh "$(DIST)"

# Each part replaces its own results file. A quick run leaves the docs alone, and writes its report to target/bench.
bench: build lab ## Benchmark against Valkey and Redis, and update docs/performance.md and the README: make bench QUICK=1 PARTS="headline memory"
	for part in $(PARTS); do \
		"$(TARGET)/release/keyval-lab" bench run $$part $(if $(QUICK),--quick,--seconds 1) $(BENCH_FLAGS) --out $(BENCH_RESULTS)/$$part.json || exit 1; \
	done
	$(if $(QUICK),cp docs/performance.md $(BENCH_RESULTS))
	"$(TARGET)/release/keyval-lab" bench report $(BENCH_RESULTS)/*.json $(if $(QUICK),--into $(BENCH_RESULTS),--readme README.md)

lab:
	$(CARGO) build --release --locked --package keyval-lab $(BUILD_FLAGS)

micro: ## Run the microbenchmarks, and measure the memory per key
	$(CARGO) bench --locked --bench '*'

sim: simulator ## Run random simulations: make sim SEEDS=1..101 MINUTES=10
	"$(TARGET)/long/keyval-lab" sim run --seeds $(SEEDS) --minutes $(MINUTES)

hunt: simulator ## Run simulations with seeds that no earlier run has used: make hunt COUNT=100 MINUTES=10
	first=$$(($$(date +%s) * 1000)); "$(TARGET)/long/keyval-lab" sim run --seeds $$first..$$((first + $(COUNT))) --minutes $(MINUTES)

sim-night: simulator ## Run simulations for hours, and add up the results of this commit: make sim-night NIGHT=10000..40000
	@mkdir -p target/tallies
	"$(TARGET)/long/keyval-lab" sim run --seeds $(NIGHT) --minutes $(MINUTES) --tally target/tallies/$$(git describe --always --dirty --abbrev=12).json

fuzz: ## Fuzz every parser: make fuzz FUZZ_SECONDS=60 (per target)
	fuzz/run.sh $(FUZZ_SECONDS)

teeth: simulator ## Check that the simulator finds each planted bug: make teeth BUGS="early-ack resent"
	"$(TARGET)/long/keyval-lab" sim teeth $(BUGS)

simulator:
	$(CARGO) build --locked --profile long --features planted --package keyval-lab

up: ## Start a founder and its drones, at first two, in containers
	COMPOSE="$(COMPOSE)" docker/compose.sh up

scale: ## Run N drones beside the founder: make scale N=5
	COMPOSE="$(COMPOSE)" docker/compose.sh scale $(N)

down: ## Remove the containers, and keep the data in its volumes
	COMPOSE="$(COMPOSE)" docker/compose.sh down

test-docker: ## Test the compose file: up, HELLO, scale, kill (skipped without a Docker engine)
	docker/test.sh

test-kubernetes: $(if $(KEYVAL_BINARY),,build) ## Operate the chart on a real Kubernetes node under load, as root; some scenarios: make test-kubernetes ONLY="scale upgrade"
	tests/kubernetes/run.sh $(ONLY)

$(TOOLS)/bin/cargo-deny:
	CARGO_PROFILE_DEV_DEBUG=false $(CARGO) install cargo-deny --version $(DENY_VERSION) --locked --debug --quiet --root $(TOOLS)
